package instance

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
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/sys/atomicfile"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// nodeLocalFiles are restored after pg_rewind overwrites them with the source's.
var nodeLocalFiles = []string{"postgresql.conf", "postgresql.auto.conf", durableName, "pg_hba.conf", "pg_ident.conf", incarnationName}

// rebuildStopTimeout bounds the stop before a directory is rebuilt.
const rebuildStopTimeout = 3 * time.Second

// rewindTo saves diverged WAL and rewinds the data directory so that it can follow upstream.
func (rb *rebuilder) rewindTo(ctx context.Context, upstream cluster.NodeID) error {
	if rb.data.rewindInterrupted() {
		return errors.New("an earlier rewind was interrupted: the data directory must be recloned")
	}
	at, cred, err := rb.peers.resolve(ctx, upstream)
	if err != nil {
		return err
	}
	rb.upstream.dismiss()
	if err := rb.postmaster.terminate(ctx, rebuildStopTimeout); err != nil {
		return err
	}
	if err := rb.postmaster.awaitOrphans(ctx); err != nil {
		return err
	}
	rep, err := rb.walCache.scan(ctx, serverWAL{}, scanVerified)
	if err != nil {
		return err
	}
	// The slot usually exists. Without it the source's next checkpoint removes WAL from before the fork.
	if err := rb.peers.createSlot(ctx, at, cred, SlotName(cluster.Member{Node: rb.cfg.Self, Incarnation: rb.data.currentIncarnation()})); err != nil {
		rb.log.Info("cannot create replication slot on rewind source", "error", err)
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
		note := savedWALNote{Why: "rewind", Member: rb.data.currentIncarnation(), Upstream: upstream}
		if _, _, err := rb.walFiles.save(ctx, note, rep, pos.LSN, ""); err != nil {
			return err
		}
	}
	held := rb.holdWAL(rep, pos.LSN)
	defer held.close()
	if err := rb.runRewind(ctx, at, cred, rep); err != nil {
		return err
	}
	if err := rb.restoreWAL(held, rep.SegSize); err != nil {
		rb.log.Warn("cannot restore WAL that pg_rewind deleted", "error", err)
	}
	if diverged {
		if err := rb.fetchFork(ctx, theirs, wal.LSN(pos.LSN), rep); err != nil {
			rb.log.Warn("cannot fetch the WAL at the fork from the archive", "error", err)
		}
	}
	after, err := rb.walCache.scanRewound(ctx)
	if errors.Is(err, wal.ErrGone) {
		rb.upstream.setLacksWAL(true) // only a clone helps
	}
	if err != nil {
		return err
	}
	if _, _, still := cluster.Locate(theirs, after.History, after.End); still {
		return fmt.Errorf("pg_rewind left timelines %s; the primary has %s", formatTimelines(after.History), formatTimelines(theirs))
	}
	rb.awaitFlush(ctx, at, cred, after.End)
	return nil
}

// awaitFlush waits until the source has flushed the copied WAL. If it lost power earlier, this
// copy would wrongly suggest that it lost flushed WAL.
func (rb *rebuilder) awaitFlush(ctx context.Context, at Endpoint, cred Credential, end cluster.LSN) {
	ctx, cancel := context.WithTimeout(ctx, sourceFlushTimeout)
	defer cancel()
	c, err := rb.peers.dial(ctx, at, cred, false)
	if err == nil {
		defer closeConn(c)
		err = wait.Until(ctx, 20*time.Millisecond, func() (there bool) {
			err := c.QueryRow(ctx, "SELECT pg_current_wal_flush_lsn() >= $1::text::pg_lsn", wal.LSN(end).String()).Scan(&there)
			return err != nil || there
		})
	}
	if err != nil {
		rb.log.Info("cannot confirm that the rewind source flushed its WAL", "error", err)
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
func (rb *rebuilder) connectSource(ctx context.Context, at Endpoint, cred Credential, retry time.Duration) (*pgx.Conn, error) {
	var c *pgx.Conn
	var last error
	deadline := time.Now().Add(retry)
	err := wait.Until(ctx, 200*time.Millisecond, func() bool {
		c, last = rb.peers.dial(ctx, at, cred, false)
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
func (rb *rebuilder) sourceHistory(ctx context.Context, at Endpoint, cred Credential) ([]cluster.Branch, error) {
	c, err := rb.connectSource(ctx, at, cred, sourceConnectTimeout) // three failed rewinds lead to a reclone
	if err != nil {
		return nil, err
	}
	defer closeConn(c)
	var standby bool
	if err := c.QueryRow(ctx, "SELECT pg_is_in_recovery()").Scan(&standby); err != nil {
		return nil, err
	}
	if standby {
		return nil, errors.New("the source is not a primary")
	}
	if _, err := c.Exec(ctx, "CHECKPOINT"); err != nil && sqlState(err) != "42501" { // needs a superuser before version 15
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
	b, err := remoteWAL{conn: c}.read(ctx, wal.HistoryName(t), 0, 1<<20)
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
func (rb *rebuilder) runRewind(ctx context.Context, at Endpoint, cred Credential, rep wal.Report) error {
	kept := map[string][]byte{}
	for _, name := range nodeLocalFiles {
		b, err := rb.readAsPostgres(filepath.Join(rb.cfg.DataDir, name))
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if err != nil {
			return err
		}
		kept[name] = b
	}
	if _, ok := kept[incarnationName]; !ok {
		return errors.New("the data directory has no incarnation file and must be recloned")
	}
	dir, err := rb.peers.writeToolCredential(cred, "rewind")
	if err != nil {
		return err
	}
	defer func() { _ = os.RemoveAll(dir) }()
	rb.walCache.invalidate()
	clean := rep.State == wal.ShutDown || rep.State == wal.ShutDownInRecovery
	if !clean { // pg_rewind's own crash recovery would remove WAL that it needs
		if err := remove(filepath.Join(rb.cfg.DataDir, "standby.signal")); err != nil {
			return err
		}
		if err := singleUser(ctx, rb.env, ""); err != nil {
			return errors.Join(fmt.Errorf("crash recovery before rewind: %w", err), rb.abortRewind(ctx, clean))
		}
	}
	// From here on, an interruption corrupts the directory.
	if err := writePrivate(rb.data.rewindMarkerPath(), []byte("a rewind did not end: clone this directory\n")); err != nil {
		return err
	}
	if err := atomicfile.SyncDir(rb.cfg.StateDir); err != nil {
		return err
	}
	cmd := rb.command(ctx, "pg_rewind", "--progress", "-D", rb.cfg.DataDir, "--source-server="+rb.peers.toolConninfo(at, dir, roleRewind, "postgres", "rewind"))
	cmd.Dir = dir
	said := &progress{tell: func(int64, int64) {}}
	cmd.Stderr = said
	if err := run(cmd); err != nil {
		err = toolError(cmd, err, said.messages())
		if strings.Contains(said.messages(), rewindWrites) {
			return err
		}
		if strings.Contains(said.messages(), rewindNoCheckpoint) {
			rb.upstream.setLacksWAL(true)
		}
		return errors.Join(err, rb.abortRewind(ctx, clean))
	}
	for name, b := range kept {
		if err := rb.writeDurable(filepath.Join(rb.cfg.DataDir, name), b); err != nil {
			return err
		}
	}
	if err := rb.data.signalStandby(); err != nil {
		return err
	}
	return remove(rb.data.rewindMarkerPath())
}

// syncGracePeriod bounds how long abortRewind keeps flushing after cancellation.
const syncGracePeriod = 10 * time.Second

// abortRewind makes the directory usable after pg_rewind failed without modifying it. It
// flushes the result of crash recovery.
func (rb *rebuilder) abortRewind(ctx context.Context, clean bool) error {
	rb.walCache.invalidate()
	if !clean {
		asked := ctx
		ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
		defer cancel()
		defer context.AfterFunc(asked, func() { time.AfterFunc(syncGracePeriod, cancel) })()
		if err := rb.postmaster.awaitOrphans(ctx); err != nil {
			return err
		}
		if _, err := rb.output(rb.command(ctx, "initdb", "--sync-only", "-D", rb.cfg.DataDir)); err != nil {
			return err
		}
	}
	if err := rb.data.signalStandby(); err != nil {
		return err
	}
	return remove(rb.data.rewindMarkerPath())
}
