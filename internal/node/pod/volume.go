package pod

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/infra/pki"
	"github.com/holdfast-db/holdfast/internal/node/process"
	"github.com/holdfast-db/holdfast/internal/postgres"
	"github.com/holdfast-db/holdfast/internal/sys/atomicfile"
	"github.com/holdfast-db/holdfast/internal/sys/filelock"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

const (
	lockFile = "pod.lock"
	// memberFile holds the member ID as a decimal number, if it is not the pod's first.
	memberFile = "member-id"
	// singleFile is empty. It exists if the first pod is the only initial member.
	singleFile = "single"

	certificateLifetime = 10 * 365 * 24 * time.Hour
)

// volume is the persistent volume, which holds the state and data directories.
type volume struct{ *config.Node }

func (v volume) path(name string) string { return filepath.Join(filepath.Dir(v.State), name) }

// lock waits until no other container uses the volume. A force-deleted pod can outlive the start
// of its successor, and postmaster.pid does not protect across PID namespaces. The descriptor is
// never closed and Postgres inherits it, so the lock lasts as long as any of our processes.
func (v volume) lock(ctx context.Context, log *slog.Logger) error {
	f, err := os.OpenFile(v.path(lockFile), os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return fmt.Errorf("%w: user %d must be able to write to the volume; check podSecurityContext", err, os.Geteuid())
	}
	defer f.Close()
	for first := true; ; first = false {
		if err = filelock.Try(f); !errors.Is(err, filelock.ErrLocked) {
			break
		}
		if first {
			log.Warn("waiting for another container to release the volume")
		}
		if !wait.Sleep(ctx, 200*time.Millisecond) {
			return ctx.Err()
		}
	}
	if err == nil {
		const lowest = 100 // above the descriptors that are passed to children by position
		_, err = unix.FcntlInt(f.Fd(), unix.F_DUPFD, lowest)
	}
	if err != nil {
		return fmt.Errorf("lock the volume: %w", err)
	}
	return nil
}

// firstPrograms returns postgres.bin for a volume without data, and "" for any other. An image that
// also has the next major version must clone with the present one. After an upgrade, Raft names the version.
func (v volume) firstPrograms(major int) string {
	_, err := os.Stat(filepath.Join(v.Postgres.Data, "PG_VERSION"))
	if dirs := postgres.BinDirs(major); errors.Is(err, fs.ErrNotExist) && len(dirs) > 0 {
		return dirs[0]
	}
	return ""
}

// prepare makes a container start look like a host's boot, and issues this member's certificate.
func (v volume) prepare(caDir string) error {
	if err := os.RemoveAll(v.Run); err != nil {
		return err
	}
	if err := os.RemoveAll(v.Identity); err != nil {
		return err
	}
	if err := os.MkdirAll(v.Identity, 0o700); err != nil {
		return err
	}
	// fsGroup makes the directory group-writable, which Postgres refuses.
	if err := os.Chmod(v.Postgres.Data, 0o700); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("%w: keep the runAsUser that created the volume", err)
	}
	ca, err := pki.LoadAuthority(caDir)
	if err != nil {
		return fmt.Errorf("%w: check the Secret in ca.existingSecret", err)
	}
	now := time.Now()
	if ca, err = ca.Extend(now.Add(certificateLifetime)); err != nil {
		return err
	}
	number, err := v.member()
	if err != nil {
		return err
	}
	memberID := ""
	if number > 0 {
		memberID = strconv.Itoa(number)
	}
	id, err := ca.IssueMember(v.Node.Node, memberID, now, certificateLifetime)
	if err != nil {
		return err
	}
	return id.Save(v.Identity)
}

// member numbers the successive members of this pod's name. Only an initial member has 0.
func (v volume) member() (int, error) {
	text, err := os.ReadFile(v.path(memberFile))
	if errors.Is(err, fs.ErrNotExist) {
		if len(v.Members) > initialMembers {
			return 1, nil
		}
		return 0, nil
	} else if err != nil {
		return 0, err
	}
	number, err := strconv.Atoi(strings.TrimSpace(string(text)))
	if err != nil || number < 1 {
		return 0, fmt.Errorf("%s is damaged: delete this pod and its claim to clone the primary", v.path(memberFile))
	}
	return number, nil
}

// bootstrapsAlone reports whether the first pod is the only initial member. Until the volume has
// Raft files or data, it follows the release's number of replicas, which single reports.
func (v volume) bootstrapsAlone(single func() (bool, error)) (bool, error) {
	if number, err := v.member(); err != nil || number > 0 || v.Node.Node != podName(v.Cluster, 0) {
		return false, err
	}
	marker := v.path(singleFile)
	if raft, _ := os.ReadDir(process.VoterDir(v.Node)); len(raft) > 0 || v.hasData() {
		_, err := os.Stat(marker)
		if errors.Is(err, fs.ErrNotExist) {
			return false, nil
		}
		return err == nil, err
	}
	switch alone, err := single(); {
	case err != nil:
		return false, err
	case alone:
		return true, atomicfile.Write(marker, nil, 0o600)
	}
	return false, cmp.Or(os.RemoveAll(marker), atomicfile.SyncDir(filepath.Dir(marker)))
}

// nextMember forgets a removed member that has no data.
func (v volume) nextMember() error {
	number, err := v.member()
	if err != nil {
		return err
	}
	if err := os.RemoveAll(v.State); err != nil {
		return err
	}
	return atomicfile.Write(v.path(memberFile), fmt.Appendln(nil, number+1), 0o600)
}

// hasData also counts an unfinished clone, and data or WAL that was set aside.
func (v volume) hasData() bool {
	found, _ := filepath.Glob(v.Postgres.Data + "*")
	saved, _ := filepath.Glob(filepath.Join(v.State, "aside", "*"))
	return len(found)+len(saved) > 0
}
