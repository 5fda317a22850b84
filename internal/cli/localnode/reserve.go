package localnode

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast-db/holdfast/internal/archive/restore"
	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/node/instance/diskspace"
	"github.com/holdfast-db/holdfast/internal/sys/fileops"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

const reservePoll = 50 * time.Millisecond

// SpareReserves calls write, which fills dir and the tablespaces of o with a copy of a database. It fails
// with restore.ErrNoSpace before that copy takes the reserve of a member on this host. It sets o.KeepFree.
// config is a member's node.yaml in an unusual place, or "".
func SpareReserves(ctx context.Context, env command.Env, config, dir string, o *restore.Options, write func(context.Context) error) error {
	members := memberDisks(env, config, dir)
	var shared []string
	if members[deviceOf(dir)] {
		shared, o.KeepFree = append(shared, dir), measure(dir).Low()
	}
	for _, location := range o.Tablespaces {
		if members[deviceOf(location)] {
			shared = append(shared, location)
		}
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	go func() { // replay and a scrub can grow the copy far beyond the backup's size
		for len(shared) > 0 && wait.Sleep(ctx, reservePoll) {
			for _, path := range shared {
				if disk := measure(path); disk.Size > 0 && disk.Free < disk.Low() {
					cancel(fmt.Errorf("%w in %s: %d MB must stay free for a member's reserve; choose another disk", restore.ErrNoSpace, path, disk.Low()>>20))
				}
			}
		}
	}()
	err := write(ctx)
	if cause := context.Cause(ctx); err != nil && errors.Is(cause, restore.ErrNoSpace) {
		return cause
	}
	return err
}

// memberDisks returns the devices with the data or the WAL of this host's members. It leaves out the
// member whose data directory is target, and one whose files this user cannot read.
func memberDisks(env command.Env, config, target string) map[uint64]bool {
	files, _ := filepath.Glob("/etc/holdfast/*/node.yaml")
	target, _ = filepath.Abs(target)
	devices := map[uint64]bool{}
	for _, file := range append(files, config) {
		c, err := LoadConfig(env, file)
		if err != nil || !fileops.Exists(c.Postgres.Data) || fileops.ResolveSymlinks(c.Postgres.Data) == fileops.ResolveSymlinks(target) {
			continue
		}
		devices[deviceOf(c.Postgres.Data)] = true
		devices[deviceOf(filepath.Join(c.Postgres.Data, "pg_wal"))] = true
	}
	return devices
}

// deviceOf returns the device of the nearest directory that exists.
func deviceOf(path string) uint64 {
	var st unix.Stat_t
	for unix.Stat(path, &st) != nil && path != filepath.Dir(path) {
		path = filepath.Dir(path)
	}
	return uint64(st.Dev) //nolint:unconvert // Dev is narrower on darwin
}

// measure returns the zero Disk after an error.
func measure(path string) (d diskspace.Disk) {
	d.Free, d.Size, _ = diskspace.StatFor(path)
	return d
}
