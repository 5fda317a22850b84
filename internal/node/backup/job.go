package backup

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"runtime/debug"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/archive/archiveapi"
	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/postgres/pgsession"
	"github.com/holdfast-db/holdfast/internal/sys/atomicfile"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// replayWait is how far behind a standby may be and still take the backup.
const replayWait = time.Minute

// listWait is how long a job waits for the bucket before it begins. Another member may reach it.
const listWait = 30 * time.Second

// jobCPUs leaves half of a large host to Postgres.
func jobCPUs() int { return min(max(runtime.NumCPU()/2, 2), 4) }

// slotOf returns where the job of this kind is noted. A verification runs beside any other job.
func (s *Service) slotOf(op api.BackupOp) **api.BackupJob {
	if op == OpVerify {
		return &s.verifying
	}
	return &s.job
}

// beginJob marks this node as busy until done is called.
func (s *Service) beginJob(op api.BackupOp) (progress archive.ProgressFunc, done func(), err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	slot := s.slotOf(op)
	if *slot != nil {
		return nil, nil, fmt.Errorf("%s is still running a %s job", s.Self, (*slot).Op)
	}
	*slot = &api.BackupJob{Op: op, Node: s.Self, Progress: archiveapi.Progress{Phase: "starting"}}
	progress = func(p archiveapi.Progress) { s.updateJob(op, func(j *api.BackupJob) { j.Progress = p }) }
	return progress.Timed(time.Now), func() {
		s.mu.Lock()
		*slot = nil
		s.mu.Unlock()
		debug.FreeOSMemory()
	}, nil
}

func (s *Service) updateJob(op api.BackupOp, change func(*api.BackupJob)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if slot := s.slotOf(op); *slot != nil {
		job := **slot
		change(&job)
		*slot = &job
	}
}

// work runs a job for the primary.
func (s *Service) work(ctx context.Context, c *settings, req Request) (Response, error) {
	out := Response{Node: s.Self}
	progress, done, err := s.beginJob(req.Op)
	if err != nil {
		return out, err
	}
	defer done()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	go func() { // a dead primary does not close its connection
		defer cancel()
		for epoch := s.State().ClusterState.Epoch; wait.Sleep(ctx, tickInterval); {
			if s.State().ClusterState.Epoch != epoch {
				return
			}
		}
	}()
	listing := progress.WaitOutOutages(ctx, listWait)
	if req.Op == OpBackup {
		if err := s.checkShared(listing, c, req); err != nil {
			return out, err
		}
		out.Backup, err = s.baseBackup(ctx, c, req, progress)
		return out, err
	}
	_, catalog, err := s.openShared(listing, c, req)
	if err != nil {
		return out, err
	}
	s.removeOldScratch()
	out.Verification, err = s.verify(ctx, archiveOptions(c.Archive), catalog, c.policy.VerifyDir, req.Backup, progress)
	return out, err
}

// checkShared is openShared for a job that needs no catalog. It lists none if it finds the primary's last upload.
func (s *Service) checkShared(ctx context.Context, c *settings, req Request) error {
	a, err := s.openSameURL(ctx, c, req.URL)
	if err != nil {
		return err
	}
	id, err := a.ReadIdentity(ctx)
	if err != nil && !errors.Is(err, archive.ErrNoArchive) {
		return err
	}
	if history := s.State().ClusterState.Chain; err == nil && id.Owner == s.Owner && req.Stored != 0 && len(history) > 0 {
		if found, err := a.Reaches(ctx, id, history, req.Stored); found || err != nil {
			return err
		}
	}
	_, _, err = s.openShared(ctx, c, req)
	return err
}

// openSameURL opens the archive, if it is configured as the primary's is.
func (s *Service) openSameURL(ctx context.Context, c *settings, primaryURL string) (*archive.Archive, error) {
	if url := clusterURL(c.URL, s.Cluster); url != primaryURL {
		return nil, fmt.Errorf("%s has the archive %q, and the primary has %q", s.Self, url, primaryURL)
	}
	return s.open(ctx, archiveOptions(c.Archive))
}

// openShared opens the archive and checks that it is the one that the primary writes. A
// directory with the same path may be local to each host.
func (s *Service) openShared(ctx context.Context, c *settings, req Request) (*archive.Archive, *archive.Catalog, error) {
	a, err := s.openSameURL(ctx, c, req.URL)
	if err != nil {
		return nil, nil, err
	}
	catalog, err := a.LoadFrom(ctx, archive.Start{Backup: req.Backup})
	if errors.Is(err, archive.ErrNoArchive) || err == nil && (catalog.WAL.End < req.Stored || catalog.WAL.Identity.Owner != s.Owner) {
		err = fmt.Errorf("%s does not see the primary's WAL in %s: every member must reach the same storage", s.Self, a.URL())
	}
	return a, catalog, err
}

func (s *Service) baseBackup(ctx context.Context, c *settings, req Request, progress archive.ProgressFunc) (*archive.Backup, error) {
	o := backupOrder{Owner: s.Owner, Member: string(s.Self), Incarnation: uint64(s.State().Postgres.Incarnation),
		Incremental: req.Incremental, Repaired: req.Repaired, Gzip: c.Compression == config.Gzip}
	if len(c.AgeRecipients) > 0 {
		o.Secret = s.hashSecret()
	}
	err := s.withConn(ctx, func(c *pgx.Conn) error {
		o.Socket, o.User, o.Database = c.PgConn().Conn().RemoteAddr().String(), c.Config().User, c.Config().Database
		o.Major = pgsession.Major(c)
		for began := time.Now(); time.Since(began) < replayWait; wait.Sleep(ctx, 50*time.Millisecond) {
			var replayed bool
			err := c.QueryRow(ctx, "SELECT NOT pg_is_in_recovery() OR pg_last_wal_replay_lsn() - '0/0' > $1::bigint", req.Checkpoint).Scan(&replayed)
			if err != nil || replayed {
				return err
			}
		}
		return fmt.Errorf("%s did not replay the primary's checkpoint within %s", s.Self, replayWait)
	})
	if err != nil {
		return nil, err
	}
	r, err := s.runWorker(ctx, order{Archive: archiveOptions(c.Archive), ScratchDir: c.policy.VerifyDir, Backup: &o}, progress)
	if r.Damaged {
		s.Suspect(s.Self)
	}
	if err == nil && s.AwaitZeroed != nil { // so that the result says whether the backup is suspect
		s.AwaitZeroed(ctx)
	}
	return r.Backup, err
}

// hashSecret returns this member's secret for the page hashes in an encrypted archive. Losing it
// costs one full backup.
func (s *Service) hashSecret() []byte {
	path := filepath.Join(s.StateDir, "page-hash-secret")
	secret, _ := os.ReadFile(path)
	if len(secret) == 0 {
		secret = []byte(rand.Text())
		if err := atomicfile.Write(path, secret, 0o600); err != nil {
			s.Log.Warn("cannot save the secret for page hashes", "error", err)
		}
	}
	return secret
}

func (s *Service) verify(ctx context.Context, a archive.Options, catalog *archive.Catalog, dir, id string, progress archive.ProgressFunc) (v *archive.Verification, err error) {
	scratch := s.scratchIn(dir, forVerify)
	b, _ := catalog.Backup(id) // Verify reports an unknown ID
	err = s.withScratch(ctx, scratch, b.Size, func(ctx context.Context) error {
		r, err := s.runWorker(ctx, order{Archive: a, ScratchDir: scratch, Verify: id}, progress)
		v = r.Verification
		return err
	})
	return v, err
}
