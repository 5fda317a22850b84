package pooler

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"os/user"
	"path/filepath"
	"strconv"
	"syscall"
)

const dirPattern = "holdfast-pooler-*"

// account returns the user that runs PgBouncer, or nil if that is the proxy's own.
func account() (*syscall.Credential, error) {
	if os.Geteuid() != 0 {
		return nil, nil
	}
	for _, name := range []string{"pgbouncer", "postgres", "nobody"} {
		if u, err := user.Lookup(name); err == nil {
			uid, uidErr := strconv.ParseUint(u.Uid, 10, 32)
			gid, gidErr := strconv.ParseUint(u.Gid, 10, 32)
			return &syscall.Credential{Uid: uint32(uid), Gid: uint32(gid)}, errors.Join(uidErr, gidErr)
		}
	}
	return nil, errors.New("PgBouncer never runs as root: create the user pgbouncer, or run the proxy as another user")
}

// makeDir creates the private directory, in memory if possible, and locks it. PgBouncer can read it
// but not write to it.
func (p *Pooler) makeDir() (err error) {
	for _, parent := range []string{"/dev/shm", "/tmp"} {
		removeAbandoned(parent)
		if p.dir, err = os.MkdirTemp(parent, dirPattern); err == nil {
			break
		}
	}
	if err == nil {
		p.lock, err = os.Open(p.dir)
	}
	if err == nil {
		err = errors.Join(syscall.Flock(int(p.lock.Fd()), syscall.LOCK_EX), p.share(p.dir, 0o750))
	}
	if err != nil {
		return fmt.Errorf("create PgBouncer's directory: %w", err)
	}
	return nil
}

// removeAbandoned deletes the directories of this user's killed proxies. One without files may be
// about to be locked.
func removeAbandoned(parent string) {
	dirs, _ := filepath.Glob(filepath.Join(parent, dirPattern))
	for _, dir := range dirs {
		f, err := os.OpenFile(dir, os.O_RDONLY|syscall.O_DIRECTORY|syscall.O_NOFOLLOW, 0)
		if err != nil {
			continue
		}
		var st syscall.Stat_t
		if names, _ := f.Readdirnames(1); len(names) > 0 && syscall.Fstat(int(f.Fd()), &st) == nil && int(st.Uid) == os.Geteuid() &&
			syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB) == nil {
			_ = os.RemoveAll(dir)
		}
		_ = f.Close()
	}
}

// share gives PgBouncer's group the access in mode, if PgBouncer runs as another user.
func (p *Pooler) share(path string, mode os.FileMode) error {
	if p.user == nil {
		return os.Chmod(path, mode&0o700)
	}
	return errors.Join(os.Chown(path, -1, int(p.user.Gid)), os.Chmod(path, mode))
}

// prepare creates the directory, the configuration and the socket for PgBouncer's server connections.
func (p *Pooler) prepare(ctx context.Context) (upstream net.Listener, err error) {
	if err := p.makeDir(); err != nil {
		return nil, err
	}
	ini, socket, listen := filepath.Join(p.dir, iniFile), filepath.Join(p.dir, socketFile), filepath.Join(p.dir, listenDir)
	if err := errors.Join(os.WriteFile(ini, []byte(p.ini()), 0o600), p.share(ini, 0o640), os.Mkdir(listen, 0o700), p.share(listen, 0o770)); err != nil {
		return nil, err
	}
	if upstream, err = (&net.ListenConfig{}).Listen(ctx, "unix", socket); err != nil {
		return nil, err
	}
	if err := p.share(socket, 0o660); err != nil {
		return nil, errors.Join(err, upstream.Close())
	}
	address := filepath.Join(listen, socketFile)
	p.address.Store(&address)
	return upstream, nil
}

// intact reports whether both sockets still have their names. Cleaners of temporary files delete them,
// and so does systemd's RemoveIPC.
func (p *Pooler) intact() bool {
	_, upstream := os.Stat(filepath.Join(p.dir, socketFile))
	_, own := os.Stat(*p.address.Load())
	return !errors.Is(errors.Join(upstream, own), fs.ErrNotExist)
}

func (p *Pooler) removeDir() {
	_ = os.RemoveAll(p.dir)
	_ = p.lock.Close()
}
