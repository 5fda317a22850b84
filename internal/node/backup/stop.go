package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/archive/ship"
	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// drainTimeout bounds one OpDrain.
const drainTimeout = 3 * time.Second

// stoppedPrimary reports whether self is the primary, and a user has stopped its Postgres. All of
// its WAL may then be uploaded: no failover follows, and a start continues from its end.
func (s State) stoppedPrimary(self cluster.NodeID) bool {
	n, _ := s.ClusterState.Node(self)
	pg := s.Postgres
	return n.Fenced && s.ClusterState.Primary.Node == self && !s.ClusterState.Electing() && !pg.Running && !pg.AtLeast &&
		len(pg.History) > 0 && xlog.History(pg.History).Timeline() == s.ClusterState.Timeline
}

// drain returns once the archive has the last commit of a stopped primary, or says what it lacks.
func (s *Service) drain(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, drainTimeout)
	defer cancel()
	for ; ; wait.Sleep(ctx, 20*time.Millisecond) {
		s.Wake()
		c, t := s.current()
		switch state := s.State(); {
		case ctx.Err() != nil && !state.Postgres.Exists:
			return errors.New(s.Status().Unarchived() + ": the primary has no data directory")
		case ctx.Err() != nil:
			return errors.New(s.Status().Unarchived() + ": Postgres has not stopped on the primary")
		case !state.stoppedPrimary(s.Self):
		case c.URL == "":
			return s.commandBacklog()
		case t != nil && t.stopped:
			if err := t.flush(ctx); err != nil {
				return fmt.Errorf("%s: %w", s.Status().Unarchived(), cmp.Or(t.shipping().Err, err))
			}
			if text := t.lastVerdict().text(); text != "" {
				return errors.New(text)
			}
			return s.commandBacklog()
		}
	}
}

// awaitStandbys waits until the members that answer know that the archive is complete, because the
// primary's agent may stop next. It gives up silently.
func (s *Service) awaitStandbys(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, 2*tickInterval)
	defer cancel()
	for _, n := range s.State().ClusterState.Nodes {
		for unaware := !n.Witness; unaware && wait.Sleep(ctx, 20*time.Millisecond); {
			st, err := s.statusOf(ctx, n.ID)
			unaware = err == nil && st.URL != "" && !st.Drained
		}
	}
}

// listBackups describes the backups of a cluster that has been stopped since this agent started. An
// earlier description stays, so that the next scheduler can tell what has been lost since.
func (t *term) listBackups(ctx context.Context, a *archive.Archive) {
	for delay := time.Duration(0); t.service.Status().Backups == 0 && wait.Sleep(ctx, delay); delay = auditRetry {
		if c, err := new(archive.Tracker).Load(ctx, a); err == nil { // the audit reports a failure
			t.share(func(x *api.SharedArchiveStatus) { x.BackupSummary, _, _ = summarize(c) })
			return
		}
	}
}

// FirstUploadWait covers the look for another writer after a cold start.
const FirstUploadWait = 15 * time.Second

// AwaitFirstUpload waits while this primary is about to archive the WAL that it had at its start. A
// restore would lack that WAL, and so would a successor that was cloned since. A failing archive delays nothing.
func (s *Service) AwaitFirstUpload(ctx context.Context) {
	for ; ctx.Err() == nil; wait.Sleep(ctx, 20*time.Millisecond) {
		_, t := s.current()
		if t == nil || time.Since(t.began) > FirstUploadWait {
			return
		} else if st := t.shipping(); st.CaughtUp || st.Err != nil || st.Diverged != nil {
			return
		}
	}
}

// commandBacklog names the WAL that a user's archive_command left behind at a shutdown.
func (s *Service) commandBacklog() error {
	if !s.Postgres.HasArchiveCommand() {
		return nil
	}
	entries, err := os.ReadDir(filepath.Join(s.walDir(), "archive_status"))
	for _, e := range entries {
		if name, ready := strings.CutSuffix(e.Name(), ".ready"); ready {
			return fmt.Errorf("archive_command has not archived the WAL from %s on, and runs again when Postgres starts", name)
		}
	}
	return err
}

// Drain asks a stopped primary through send whether its last commit is archived, until it is or
// the time is up.
func Drain(ctx context.Context, within time.Duration, send func(Request) (Response, error)) error {
	return retry(ctx, within, func() error {
		out, err := send(Request{Op: OpDrain})
		if err == nil && out.Error != "" {
			err = errors.New(out.Error)
		}
		return err
	})
}

// retry returns the last error of try, also when ctx ends.
func retry(ctx context.Context, within time.Duration, try func() error) error {
	for began := time.Now(); ; {
		err := try()
		if err == nil || time.Since(began) > within || !wait.Sleep(ctx, 500*time.Millisecond) {
			return err
		}
	}
}

// ShipStopped uploads the rest of a stopped primary's WAL when no agent runs. last is the
// archive's status before the agent ended. A synchronous standby may be promoted without the end
// of that WAL, so the upload then stops at what the quorum was last seen to hold.
func ShipStopped(ctx context.Context, c *config.Node, owner string, epoch cluster.Epoch, last api.ArchiveStatus, mayFailOver bool) error {
	a, openErr := archive.Open(ctx, archiveOptions(c.Archive), c.Cluster)
	report, err := wal.Inspect(c.Postgres.Data, wal.Options{Sync: true})
	end := xlog.LSN(report.End)
	if mayFailOver {
		end = min(end, cmp.Or(last.StoredLSN, last.ArchivedLSN)+xlog.LSN(last.LagBytes))
	}
	if err = cmp.Or(openErr, err); err == nil && (!mayFailOver || last.LagBytes > 0) {
		a.MayStart = func(context.Context) error { return fmt.Errorf("%s is empty: mount it", a.URL()) }
		shipper := ship.New(ship.Config{Archive: a, Source: stoppedSource(end), WALDir: filepath.Join(c.Postgres.Data, "pg_wal"),
			Identity: archive.Identity{SystemID: report.System, SegmentSize: report.SegSize, Owner: owner},
			Timeline: xlog.History(report.History).Timeline(), Epoch: uint64(epoch),
			Standing: func(context.Context) archive.Standing {
				return archive.Standing{Cold: last.ArchivedLSN == 0, Refused: last.Diverged}
			}})
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		go func() { _ = shipper.Run(ctx) }() // Flush reports its errors
		if err = shipper.Flush(ctx, end); err != nil {
			err = cmp.Or(shipper.Status().Err, err)
		}
	}
	if err == nil && mayFailOver {
		err = errors.New("the standbys may not have confirmed all of them")
	}
	if err != nil {
		return fmt.Errorf("%s: %w", last.Unarchived(), err)
	}
	return nil
}

// stoppedSource is a server whose WAL ends here.
type stoppedSource xlog.LSN

func (s stoppedSource) DurableLSN(context.Context) (xlog.LSN, error) { return xlog.LSN(s), nil }
func (stoppedSource) SwitchWAL(context.Context) error                { return nil }
