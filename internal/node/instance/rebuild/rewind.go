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
	"github.com/holdfast-db/holdfast/internal/node/instance/localwal"
	"github.com/holdfast-db/holdfast/internal/node/instance/peer"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgconf"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgenv"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgname"
	"github.com/holdfast-db/holdfast/internal/node/instance/postmaster"
	"github.com/holdfast-db/holdfast/internal/node/instance/session"
	"github.com/holdfast-db/holdfast/internal/postgres/pgsession"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/sys/atomicfile"
	"github.com/holdfast-db/holdfast/internal/sys/fileops"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// nodeLocalFiles are restored after pg_rewind overwrites them with the source's.
var nodeLocalFiles = []string{"postgresql.conf", "postgresql.auto.conf", pgconf.DurableName, "pg_hba.conf", "pg_ident.conf", datadir.IncarnationName}

// rewindState is what the steps of a rewind pass on.
type rewindState struct {
	local    wal.Report
	history  []cluster.Branch // the primary's
	fork     cluster.LSN
	diverged bool

	held          heldWAL
	ownFiles      map[string][]byte // nodeLocalFiles
	credentialDir string
	overwritten   bool // pg_rewind has begun to write
}

func (r *rewindState) wasShutDown() bool {
	return r.local.State == wal.ShutDown || r.local.State == wal.ShutDownInRecovery
}

// locateFork finds where the local WAL leaves the primary's history.
func (a *attempt) locateFork(ctx context.Context) (err error) {
	r := &a.rewind
	if r.local, err = a.walCache.Scan(ctx, localwal.Status{}, localwal.ScanVerified); err != nil {
		return err
	}
	// The slot usually exists. Without it the source's next checkpoint removes WAL from before the fork.
	if err := a.peers.CreateSlot(ctx, a.upstream.at, a.upstream.cred, a.oldSlot); err != nil {
		a.Log.Info("cannot create replication slot on rewind source", "error", err)
	}
	if r.history, err = a.sourceHistory(ctx, a.upstream.at, a.upstream.cred); err != nil {
		return fmt.Errorf("prepare %s for a rewind: %w", a.upstream.Node, err)
	}
	fork, common, diverged := cluster.Locate(r.history, r.local.History, r.local.End)
	if common == 0 {
		return errors.New("no timeline history in common with the primary")
	}
	r.fork, r.diverged = fork.LSN, diverged
	return nil
}

func (a *attempt) saveDivergedWAL(ctx context.Context) error {
	r := &a.rewind
	if !r.diverged {
		return nil
	}
	a.reportAbandoned(ctx, r.local, r.history)
	note := localwal.SavedNote{Why: "rewind", Member: a.data.CurrentIncarnation(), Upstream: a.upstream.Node}
	_, _, err := a.walFiles.Save(ctx, note, r.local, r.fork, "")
	return err
}

// prepareRewind keeps what pg_rewind would replace or delete, and writes its credential.
func (a *attempt) prepareRewind() (err error) {
	r := &a.rewind
	r.held = a.holdWAL(r.local, r.fork)
	a.deferred = append(a.deferred, r.held.close)
	r.ownFiles = map[string][]byte{}
	for _, name := range nodeLocalFiles {
		b, err := a.ReadAsPostgres(filepath.Join(a.DataDir, name))
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if err != nil {
			return err
		}
		r.ownFiles[name] = b
	}
	if _, ok := r.ownFiles[datadir.IncarnationName]; !ok {
		return errors.New("the data directory has no incarnation file and must be recloned")
	}
	if r.credentialDir, err = a.peers.WriteToolCredential(a.upstream.cred, "rewind"); err != nil {
		return err
	}
	a.deferred = append(a.deferred, func() { _ = os.RemoveAll(r.credentialDir) })
	a.walCache.Invalidate()
	return nil
}

// recoverCrash replaces pg_rewind's own crash recovery, which would remove WAL that it needs.
func (a *attempt) recoverCrash(ctx context.Context) error {
	if a.rewind.wasShutDown() {
		return nil
	}
	if err := fileops.Remove(filepath.Join(a.DataDir, "standby.signal")); err != nil {
		return err
	}
	if err := postmaster.SingleUser(ctx, a.Env, ""); err != nil {
		return fmt.Errorf("crash recovery before rewind: %w", err)
	}
	return nil
}

// markRewind flags the directory as unusable, because an interruption now corrupts it.
func (a *attempt) markRewind() error {
	if err := fileops.WritePrivate(a.data.RewindMarkerPath(), []byte("a rewind did not end: clone this directory\n")); err != nil {
		return err
	}
	return atomicfile.SyncDir(a.StateDir)
}

// checkRewind completes the rewound directory's WAL, and checks that it can follow the primary.
func (a *attempt) checkRewind(ctx context.Context) error {
	r := &a.rewind
	if err := a.restoreWAL(r.held, r.local.SegSize); err != nil {
		a.Log.Warn("cannot restore WAL that pg_rewind deleted", "error", err)
	}
	if r.diverged {
		if err := a.fetchFork(ctx, r.history, wal.LSN(r.fork), r.local); err != nil {
			a.Log.Warn("cannot fetch the WAL at the fork from the archive", "error", err)
		}
	}
	after, err := a.walCache.ScanRewound(ctx)
	if errors.Is(err, wal.ErrGone) {
		a.following.SetLacksWAL(true) // only a clone helps
	}
	if err != nil {
		return err
	}
	if _, _, diverged := cluster.Locate(r.history, after.History, after.End); diverged {
		return fmt.Errorf("pg_rewind left timelines %s; the primary has %s", localwal.FormatTimelines(after.History), localwal.FormatTimelines(r.history))
	}
	a.awaitFlush(ctx, a.upstream.at, a.upstream.cred, after.End)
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
	if _, err := c.Exec(ctx, "CHECKPOINT"); err != nil && pgsession.SQLState(err) != "42501" { // needs a superuser before version 15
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

// runRewind runs pg_rewind and restores nodeLocalFiles.
func (a *attempt) runRewind(ctx context.Context) error {
	r := &a.rewind
	source := a.peers.ToolConninfo(a.upstream.at, r.credentialDir, pgname.RoleRewind, "postgres", "rewind")
	cmd := a.Command(ctx, "pg_rewind", "--progress", "-D", a.DataDir, "--source-server="+source)
	stderr := &progress{tell: func(int64, int64) {}}
	cmd.Dir, cmd.Stderr = r.credentialDir, stderr
	err := pgenv.Run(cmd)
	r.overwritten = err == nil || strings.Contains(stderr.messages(), rewindWrites)
	if err != nil {
		if !r.overwritten && strings.Contains(stderr.messages(), rewindNoCheckpoint) {
			a.following.SetLacksWAL(true)
		}
		return pgenv.ToolError(cmd, err, stderr.messages())
	}
	for name, b := range r.ownFiles {
		if err := a.WriteDurable(filepath.Join(a.DataDir, name), b); err != nil {
			return err
		}
	}
	return a.data.SignalStandby()
}

// syncGracePeriod bounds how long abortRewind keeps flushing after cancellation.
const syncGracePeriod = 10 * time.Second

// abortRewind makes the directory usable after pg_rewind failed without modifying it. It
// flushes the result of crash recovery.
func (a *attempt) abortRewind(ctx context.Context) error {
	a.walCache.Invalidate()
	if !a.rewind.wasShutDown() {
		asked := ctx
		ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
		defer cancel()
		defer context.AfterFunc(asked, func() { time.AfterFunc(syncGracePeriod, cancel) })()
		if err := a.postmaster.AwaitOrphans(ctx); err != nil {
			return err
		}
		if _, err := a.Output(a.Command(ctx, "initdb", "--sync-only", "-D", a.DataDir)); err != nil {
			return err
		}
	}
	if err := a.data.SignalStandby(); err != nil {
		return err
	}
	return fileops.Remove(a.data.RewindMarkerPath())
}
