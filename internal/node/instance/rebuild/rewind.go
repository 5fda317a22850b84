package rebuild

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/instance/certs"
	"github.com/holdfast-db/holdfast/internal/node/instance/datadir"
	"github.com/holdfast-db/holdfast/internal/node/instance/fileops"
	"github.com/holdfast-db/holdfast/internal/node/instance/localwal"
	"github.com/holdfast-db/holdfast/internal/node/instance/peer"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgconf"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgenv"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgname"
	"github.com/holdfast-db/holdfast/internal/node/instance/postmaster"
	"github.com/holdfast-db/holdfast/internal/node/instance/session"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/sys/atomicfile"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// nodeLocalFiles are restored after pg_rewind overwrites them with the source's.
var nodeLocalFiles = []string{"postgresql.conf", "postgresql.auto.conf", pgconf.DurableName, "pg_hba.conf", "pg_ident.conf", datadir.IncarnationName}

// rebuildStopTimeout bounds the stop before a directory is rebuilt.
const rebuildStopTimeout = 3 * time.Second

// RewindTo saves diverged WAL and rewinds the data directory so that it can follow upstream.
func (rb *Rebuilder) RewindTo(ctx context.Context, upstream cluster.NodeID) error {
	if rb.data.RewindInterrupted() {
		return errors.New("an earlier rewind was interrupted: the data directory must be recloned")
	}
	at, cred, err := rb.peers.Resolve(ctx, upstream)
	if err != nil {
		return err
	}
	rb.upstream.Dismiss()
	if err := rb.postmaster.Terminate(ctx, rebuildStopTimeout); err != nil {
		return err
	}
	if err := rb.postmaster.AwaitOrphans(ctx); err != nil {
		return err
	}
	rep, err := rb.walCache.Scan(ctx, localwal.Status{}, localwal.ScanVerified)
	if err != nil {
		return err
	}
	// The slot usually exists. Without it the source's next checkpoint removes WAL from before the fork.
	if err := rb.peers.CreateSlot(ctx, at, cred, pgname.Slot(cluster.Member{Node: rb.Self, Incarnation: rb.data.CurrentIncarnation()})); err != nil {
		rb.Log.Info("cannot create replication slot on rewind source", "error", err)
	}
	theirs, err := rb.sourceHistory(ctx, at, cred)
	if err != nil {
		return fmt.Errorf("prepare %s for a rewind: %w", upstream, err)
	}
	pos, common, diverged := cluster.Locate(theirs, rep.History, rep.End)
	if common == 0 {
		return errors.New("no timeline history in common with the primary")
	}
	if diverged {
		rb.reportAbandoned(ctx, rep, theirs)
		note := localwal.SavedNote{Why: "rewind", Member: rb.data.CurrentIncarnation(), Upstream: upstream}
		if _, _, err := rb.walFiles.Save(ctx, note, rep, pos.LSN, ""); err != nil {
			return err
		}
	}
	held := rb.holdWAL(rep, pos.LSN)
	defer held.close()
	if err := rb.runRewind(ctx, at, cred, rep); err != nil {
		return err
	}
	if err := rb.restoreWAL(held, rep.SegSize); err != nil {
		rb.Log.Warn("cannot restore WAL that pg_rewind deleted", "error", err)
	}
	if diverged {
		if err := rb.fetchFork(ctx, theirs, wal.LSN(pos.LSN), rep); err != nil {
			rb.Log.Warn("cannot fetch the WAL at the fork from the archive", "error", err)
		}
	}
	after, err := rb.walCache.ScanRewound(ctx)
	if errors.Is(err, wal.ErrGone) {
		rb.upstream.SetLacksWAL(true) // only a clone helps
	}
	if err != nil {
		return err
	}
	if _, _, still := cluster.Locate(theirs, after.History, after.End); still {
		return fmt.Errorf("pg_rewind left timelines %s; the primary has %s", localwal.FormatTimelines(after.History), localwal.FormatTimelines(theirs))
	}
	rb.awaitFlush(ctx, at, cred, after.End)
	return nil
}

// awaitFlush waits until the source has flushed the copied WAL. If it lost power earlier, this
// copy would wrongly suggest that it lost flushed WAL.
func (rb *Rebuilder) awaitFlush(ctx context.Context, at peer.Endpoint, cred certs.Credential, end cluster.LSN) {
	ctx, cancel := context.WithTimeout(ctx, sourceFlushTimeout)
	defer cancel()
	c, err := rb.peers.Dial(ctx, at, cred, false)
	if err == nil {
		defer session.Close(c)
		err = wait.Until(ctx, 20*time.Millisecond, func() (there bool) {
			err := c.QueryRow(ctx, "SELECT pg_current_wal_flush_lsn() >= $1::text::pg_lsn", wal.LSN(end).String()).Scan(&there)
			return err != nil || there
		})
	}
	if err != nil {
		rb.Log.Info("cannot confirm that the rewind source flushed its WAL", "error", err)
	}
}

// sourceFlushTimeout is longer than a server leaves WAL unflushed.
const sourceFlushTimeout = 3 * time.Second

// sourceCheckpointTimeout bounds the wait for the source's own checkpoint before version 15.
const sourceCheckpointTimeout = time.Minute

// sourceConnectTimeout bounds connection attempts to a busy source.
const sourceConnectTimeout = 15 * time.Second

// connectSource connects to the source of a rewind or clone, retrying for the given time. A source
// that was just elected gets time to finish its promotion, which would abort either operation.
func (rb *Rebuilder) connectSource(ctx context.Context, at peer.Endpoint, cred certs.Credential, retry time.Duration) (*pgx.Conn, error) {
	var c *pgx.Conn
	var last error
	deadline := time.Now().Add(retry)
	err := wait.Until(ctx, 200*time.Millisecond, func() bool {
		c, last = rb.peers.Dial(ctx, at, cred, false)
		return last == nil || time.Now().After(deadline)
	})
	if err := cmp.Or(last, err); err != nil {
		return nil, err
	}
	promoting, cancel := context.WithTimeout(ctx, sourceConnectTimeout)
	defer cancel()
	_ = wait.Until(promoting, 20*time.Millisecond, func() (promoted bool) {
		err := c.QueryRow(ctx, "SELECT NOT pg_is_in_recovery()").Scan(&promoted)
		return err != nil || promoted
	})
	return c, nil
}

// sourceHistory checkpoints the source, because pg_rewind reads the timeline from pg_control,
// and returns its history.
func (rb *Rebuilder) sourceHistory(ctx context.Context, at peer.Endpoint, cred certs.Credential) ([]cluster.Branch, error) {
	c, err := rb.connectSource(ctx, at, cred, sourceConnectTimeout) // three failed rewinds lead to a reclone
	if err != nil {
		return nil, err
	}
	defer session.Close(c)
	var standby bool
	if err := c.QueryRow(ctx, "SELECT pg_is_in_recovery()").Scan(&standby); err != nil {
		return nil, err
	}
	if standby {
		return nil, errors.New("the source is not a primary")
	}
	if _, err := c.Exec(ctx, "CHECKPOINT"); err != nil && session.SQLState(err) != "42501" { // needs a superuser before version 15
		return nil, fmt.Errorf("checkpoint: %w", err)
	}
	var t cluster.Timeline
	for began := time.Now(); ; {
		var tl int64
		var seg string
		if err := c.QueryRow(ctx, "SELECT timeline_id, pg_walfile_name(pg_current_wal_lsn()) FROM pg_control_checkpoint()").Scan(&tl, &seg); err != nil {
			return nil, err
		}
		t = cluster.Timeline(tl)
		if now, err := strconv.ParseUint(seg[:min(8, len(seg))], 16, 32); err == nil && cluster.Timeline(now) == t {
			break
		}
		if time.Since(began) > sourceCheckpointTimeout {
			return nil, fmt.Errorf("no checkpoint since promotion: pg_control shows timeline %d, current segment is %s", t, seg)
		}
		if !wait.Sleep(ctx, 100*time.Millisecond) {
			return nil, context.Cause(ctx)
		}
	}
	if t == 1 {
		return []cluster.Branch{{Timeline: 1}}, nil
	}
	b, err := peer.RemoteWAL{Conn: c}.Read(ctx, wal.HistoryName(t), 0, 1<<20)
	if err != nil {
		return nil, err
	}
	h, _, err := wal.ParseHistory(t, b)
	return h, err
}

// rewindWrites is the progress message that pg_rewind prints just before it modifies the
// directory.
const rewindWrites = "need to copy"

// rewindNoCheckpoint is pg_rewind's message when it finds no checkpoint before the fork;
// retries cannot help. Before version 16 it also affects a standby that has replayed no
// checkpoint on its new timeline.
const rewindNoCheckpoint = "could not find previous WAL record"

// runRewind runs pg_rewind and restores nodeLocalFiles. A marker flags the directory as
// unusable meanwhile.
func (rb *Rebuilder) runRewind(ctx context.Context, at peer.Endpoint, cred certs.Credential, rep wal.Report) error {
	kept := map[string][]byte{}
	for _, name := range nodeLocalFiles {
		b, err := rb.ReadAsPostgres(filepath.Join(rb.DataDir, name))
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if err != nil {
			return err
		}
		kept[name] = b
	}
	if _, ok := kept[datadir.IncarnationName]; !ok {
		return errors.New("the data directory has no incarnation file and must be recloned")
	}
	dir, err := rb.peers.WriteToolCredential(cred, "rewind")
	if err != nil {
		return err
	}
	defer func() { _ = os.RemoveAll(dir) }()
	rb.walCache.Invalidate()
	clean := rep.State == wal.ShutDown || rep.State == wal.ShutDownInRecovery
	if !clean { // pg_rewind's own crash recovery would remove WAL that it needs
		if err := fileops.Remove(filepath.Join(rb.DataDir, "standby.signal")); err != nil {
			return err
		}
		if err := postmaster.SingleUser(ctx, rb.Env, ""); err != nil {
			return errors.Join(fmt.Errorf("crash recovery before rewind: %w", err), rb.abortRewind(ctx, clean))
		}
	}
	// From here on, an interruption corrupts the directory.
	if err := fileops.WritePrivate(rb.data.RewindMarkerPath(), []byte("a rewind did not end: clone this directory\n")); err != nil {
		return err
	}
	if err := atomicfile.SyncDir(rb.StateDir); err != nil {
		return err
	}
	cmd := rb.Command(ctx, "pg_rewind", "--progress", "-D", rb.DataDir, "--source-server="+rb.peers.ToolConninfo(at, dir, pgname.RoleRewind, "postgres", "rewind"))
	cmd.Dir = dir
	said := &progress{tell: func(int64, int64) {}}
	cmd.Stderr = said
	if err := pgenv.Run(cmd); err != nil {
		err = pgenv.ToolError(cmd, err, said.messages())
		if strings.Contains(said.messages(), rewindWrites) {
			return err
		}
		if strings.Contains(said.messages(), rewindNoCheckpoint) {
			rb.upstream.SetLacksWAL(true)
		}
		return errors.Join(err, rb.abortRewind(ctx, clean))
	}
	for name, b := range kept {
		if err := rb.WriteDurable(filepath.Join(rb.DataDir, name), b); err != nil {
			return err
		}
	}
	if err := rb.data.SignalStandby(); err != nil {
		return err
	}
	return fileops.Remove(rb.data.RewindMarkerPath())
}

// syncGracePeriod bounds how long abortRewind keeps flushing after cancellation.
const syncGracePeriod = 10 * time.Second

// abortRewind makes the directory usable after pg_rewind failed without modifying it. It
// flushes the result of crash recovery.
func (rb *Rebuilder) abortRewind(ctx context.Context, clean bool) error {
	rb.walCache.Invalidate()
	if !clean {
		asked := ctx
		ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
		defer cancel()
		defer context.AfterFunc(asked, func() { time.AfterFunc(syncGracePeriod, cancel) })()
		if err := rb.postmaster.AwaitOrphans(ctx); err != nil {
			return err
		}
		if _, err := rb.Output(rb.Command(ctx, "initdb", "--sync-only", "-D", rb.DataDir)); err != nil {
			return err
		}
	}
	if err := rb.data.SignalStandby(); err != nil {
		return err
	}
	return fileops.Remove(rb.data.RewindMarkerPath())
}
