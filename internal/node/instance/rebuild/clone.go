package rebuild

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/instance/catchup"
	"github.com/holdfast-db/holdfast/internal/node/instance/certs"
	"github.com/holdfast-db/holdfast/internal/node/instance/datadir"
	"github.com/holdfast-db/holdfast/internal/node/instance/dircheck"
	"github.com/holdfast-db/holdfast/internal/node/instance/disklayout"
	"github.com/holdfast-db/holdfast/internal/node/instance/diskspace"
	"github.com/holdfast-db/holdfast/internal/node/instance/fileops"
	"github.com/holdfast-db/holdfast/internal/node/instance/localwal"
	"github.com/holdfast-db/holdfast/internal/node/instance/peer"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgconf"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgenv"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgname"
	"github.com/holdfast-db/holdfast/internal/node/instance/postmaster"
	"github.com/holdfast-db/holdfast/internal/node/instance/proc"
	"github.com/holdfast-db/holdfast/internal/node/instance/session"
	"github.com/holdfast-db/holdfast/internal/node/instance/staging"
	"github.com/holdfast-db/holdfast/internal/postgres"
	"github.com/holdfast-db/holdfast/internal/sys/atomicfile"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// Rebuilder rewinds or reclones the data directory.
type Rebuilder struct {
	*pgenv.Env
	config     *pgconf.Config
	walFiles   *localwal.Files
	peers      *peer.Client
	upstream   *peer.Upstream
	data       *datadir.Directory
	postmaster *postmaster.Postmaster
	walCache   *localwal.Cache
	sessions   *session.Sessions
	catchUp    *catchup.Manager
	staging    *staging.Area
	agent      Agent

	// These require the staging area's lock.
	saved         savedWAL
	failedRepairs int // since the last clone that succeeded
	link          linkProgress

	pagesKept         atomic.Int64 // by repairs of this process
	noReplacedPagesAt int64        // one more than pagesKept when their directory was last empty

	mu      sync.Mutex
	copying *Copy
	timed   archive.ProgressFunc // sets copying.SecondsLeft
}

// New does no I/O.
func New(en *pgenv.Env, config *pgconf.Config, walFiles *localwal.Files, peers *peer.Client,
	upstream *peer.Upstream, data *datadir.Directory, pm *postmaster.Postmaster, walCache *localwal.Cache,
	ss *session.Sessions, catchUp *catchup.Manager, area *staging.Area, agent Agent) *Rebuilder {
	return &Rebuilder{Env: en, config: config, walFiles: walFiles, peers: peers, upstream: upstream,
		data: data, postmaster: pm, walCache: walCache, sessions: ss, catchUp: catchUp,
		staging: area, agent: agent}
}

// Agent is what a rebuild asks of the rest of the agent. instance.Config describes the fields.
type Agent struct {
	Sound            cluster.Incarnation
	Spare, Redundant func() bool
	Suspect          func(cluster.NodeID)
	Repair           func(ctx context.Context, of cluster.NodeID, request io.Reader) (io.ReadCloser, error)
	LinkSet          LinkSetFunc
	Seed             SeedFunc
	ArchivedWAL      catchup.ArchivedWALFunc
	Images           Images
}

// cloneSource is the server whose files a clone copies.
type cloneSource struct {
	node    cluster.NodeID
	at      peer.Endpoint
	cred    certs.Credential
	standby bool
	basis   basis
}

// CloneFrom replaces the data directory with a base backup of from, which is upstream or one of
// its standbys. The old one stays until the new one is complete, if both fit and it may be needed.
func (rb *Rebuilder) CloneFrom(ctx context.Context, upstream, from cluster.NodeID) error {
	if err := wait.Until(ctx, 20*time.Millisecond, rb.staging.Mu.TryLock); err != nil {
		return err
	}
	defer rb.staging.Mu.Unlock()
	at, cred, err := rb.peers.Resolve(ctx, upstream)
	if err != nil {
		return err
	}
	source := cloneSource{node: from, at: at, cred: cred, standby: from != upstream}
	if source.standby {
		if source.at, source.cred, err = rb.peers.Resolve(ctx, from); err != nil {
			return err
		}
	}
	if err := disklayout.CheckMounts(rb.DataDir); err != nil {
		return err
	}
	wantsFull := fileops.Exists(rb.fullCopyPath())
	if source.basis, err = rb.chooseBasis(ctx, from); err != nil {
		return err
	}
	rb.upstream.Dismiss()
	if err := rb.postmaster.Terminate(ctx, rebuildStopTimeout); err != nil {
		return err
	}
	if err := rb.postmaster.AwaitOrphans(ctx); err != nil {
		return err
	}
	rb.catchUp.RemoveSpool()
	if err := rb.clearForClone(source.basis); err != nil {
		return err
	}
	if err := rb.saveOldWAL(ctx, upstream); err != nil {
		return err
	}
	was := pgname.Slot(cluster.Member{Node: rb.Self, Incarnation: rb.data.CurrentIncarnation()})
	plan, oldFirst, err := rb.planClone(ctx, at, cred, upstream, was, source)
	if err != nil {
		return err
	}
	if plan.tight = oldFirst; oldFirst && source.basis == fromNothing {
		rb.Log.Warn("not enough disk space for two copies, removing old data directory before clone")
		if err := rb.removeData(); err != nil {
			return err
		}
		if err := rb.removeOldCopies(plan, nil); err != nil {
			return err
		}
		if err := rb.removeUnusedTablespaces(); err != nil {
			return err
		}
	}
	n, err := datadir.NewIncarnation()
	if err != nil {
		return err
	}
	slot := pgname.Slot(cluster.Member{Node: rb.Self, Incarnation: n})
	// Drop slots even if the agent is stopping: otherwise they stay until the next clone.
	drop := func(slot string) {
		if err := rb.peers.DropSlot(context.WithoutCancel(ctx), at, cred, slot); err != nil {
			rb.Log.Info("cannot drop unused replication slot on upstream", "slot", slot, "error", err)
		}
	}
	// From here on the upstream keeps what the new directory will need.
	if err := rb.peers.CreateSlot(ctx, at, cred, slot); err != nil {
		return fmt.Errorf("create replication slot on %s: %w", upstream, err)
	}
	rb.setCloneProgress(&Copy{From: from})
	defer rb.setCloneProgress(nil)
	if err = rb.fillNewDir(ctx, upstream, slot, plan, source); err == nil {
		err = rb.installClone(ctx, n, plan)
	}
	if err != nil {
		drop(slot)
		return errors.Join(err, rb.clearAfterFailure(plan))
	}
	drop(was)
	if rb.failedRepairs = 0; wantsFull {
		return fileops.Remove(rb.fullCopyPath())
	}
	return nil
}

// removeLeftovers removes the directories of interrupted clones.
func (rb *Rebuilder) removeLeftovers() error {
	rb.killOrphanedBackups()
	if err := rb.discardLinked(); err != nil {
		return err
	}
	if err := rb.staging.RemoveDirectory(rb.staging.NewDir()); err != nil {
		return err
	}
	return rb.staging.RemoveDirectory(rb.staging.OldDir())
}

// killOrphanedBackups kills pg_basebackup's WAL streamer, which outlives a killed agent.
func (rb *Rebuilder) killOrphanedBackups() {
	for _, pid := range proc.PIDs() {
		if p, name, ok := proc.ReadStat(pid); ok && name == "pg_basebackup" && strings.Contains(proc.Title(pid)+" ", " "+rb.staging.NewDir()+" ") {
			_ = proc.Signal(p, syscall.SIGKILL)
		}
	}
}

// CleanUp removes leftovers of an earlier agent process. It does nothing during a clone, or if
// the data directory is missing, since a leftover may be the only copy.
func (rb *Rebuilder) CleanUp() {
	if !fileops.Exists(filepath.Join(rb.DataDir, "PG_VERSION")) || !rb.staging.Mu.TryLock() {
		return
	}
	defer rb.staging.Mu.Unlock()
	if err := rb.removeLeftovers(); err != nil {
		rb.Log.Warn("cannot remove leftovers of an earlier clone", "error", err)
	}
}

// saveOldWAL saves the WAL that upstream may lack, from the directory that is being replaced.
func (rb *Rebuilder) saveOldWAL(ctx context.Context, upstream cluster.NodeID) error {
	if !fileops.Exists(filepath.Join(rb.DataDir, "pg_wal")) || rb.data.RewindInterrupted() || rb.data.HasOtherMajor() {
		return nil // after a rewind the WAL is the source's; ours was saved before
	}
	rep, err := rb.walCache.Scan(ctx, localwal.Status{}, localwal.ScanFlushed)
	if err != nil {
		rb.Log.Warn("cannot read old WAL, recloning without saving it", "error", err)
		return nil
	}
	kept := cluster.Sighting{Member: cluster.Member{Incarnation: rb.data.CurrentIncarnation()}, LSN: rep.End}
	if rb.saved.of == kept && rb.saved.complete {
		return nil // saved by an earlier attempt
	}
	chain, _ := rb.walFiles.Chain()
	rb.reportAbandoned(ctx, rep, chain)
	into := "" // resume if possible: more may fit now
	if rb.saved.of == kept {
		into = rb.saved.dir
	}
	images := rb.agent.Images
	from := unsharedFrom(chain, rep, rb.compareWAL(ctx, upstream, rep), images != nil && images.SharesWAL(upstream))
	if from >= rep.End {
		return nil
	}
	dir, whole, err := rb.walFiles.Save(ctx, localwal.SavedNote{Why: "reclone", Member: rb.data.CurrentIncarnation(), Upstream: upstream}, rep, from, into)
	rb.saved = savedWAL{of: kept, dir: dir, complete: whole && err == nil}
	if err != nil {
		if ctx.Err() != nil {
			return err
		}
		rb.Log.Warn("cannot save old WAL before reclone", "error", err) // the disk may be full, which the clone fixes
	}
	return nil
}

// savedWAL records the progress of saveOldWAL across attempts.
type savedWAL struct {
	of       cluster.Sighting
	dir      string
	complete bool
}

// planClone checks the source's version and size, chooses the layout, and reports whether the
// old directory must be removed first.
// It also drops this node's inactive slots there, except keep.
func (rb *Rebuilder) planClone(ctx context.Context, at peer.Endpoint, cred certs.Credential, upstream cluster.NodeID, keep string, source cloneSource) (plan *clonePlan, oldFirst bool, err error) {
	c, err := rb.connectSource(ctx, at, cred, time.Second)
	if err != nil {
		return nil, false, err
	}
	defer session.Close(c)
	var major int
	var idle []string
	if err := c.QueryRow(ctx, `SELECT current_setting('server_version_num')::int / 10000,
		(SELECT coalesce(array_agg(slot_name::text), '{}') FROM pg_replication_slots WHERE slot_type = 'physical' AND NOT active)`).Scan(&major, &idle); err != nil {
		return nil, false, fmt.Errorf("query Postgres on %s: %w", upstream, err)
	}
	if major != rb.Major {
		return nil, false, fmt.Errorf("the cluster runs PostgreSQL %d, but %s contains version %d: install PostgreSQL %d or correct postgres.bin", major, rb.BinDir, rb.Major, major)
	}
	for _, slot := range idle {
		if m, ours := pgname.ParseSlot(slot); ours && m.Node == rb.Self && slot != keep {
			if err := rb.peers.DropSlot(ctx, at, cred, slot); err != nil {
				return nil, false, fmt.Errorf("drop slot %s of an interrupted clone: %w", slot, err)
			}
		}
	}
	rate := walRate(ctx, c)
	if source.standby { // its tablespaces may be elsewhere
		if c, err = rb.peers.Dial(ctx, source.at, source.cred, false); err != nil {
			return nil, false, err
		}
		defer session.Close(c)
	}
	var size int64
	// The base backup covers all databases.
	err = c.QueryRow(ctx, "SELECT sum(pg_database_size(oid))::bigint FROM pg_database").Scan(&size)
	if session.SQLState(err) != "" { // assume the old size
		rb.Log.Info("cannot get database size, estimating from old data directory", "error", err)
		size, err = diskspace.TreeSize(rb.DataDir), nil
	}
	if err != nil {
		return nil, false, fmt.Errorf("get database size from %s: %w", upstream, err)
	}
	if plan, err = rb.planLayout(ctx, c, source.basis); err == nil {
		plan.size, plan.walBytes = size, walDuringCopy(size, rate)
		oldFirst, err = rb.deleteFirst(plan, size)
	}
	return plan, oldFirst, err
}

// cloneSpace holds the inputs for that decision.
type cloneSpace struct {
	free, old, clone int64 // bytes
	expendable       bool  // see Config.Spare
}

func (n cloneSpace) oldFirst() (bool, error) {
	mb := func(b int64) int64 { return b >> 20 }
	switch {
	case n.free > n.clone:
		return false, nil
	case n.free+n.old <= n.clone:
		return false, fmt.Errorf("%d MB are free and the old data directory uses %d MB, but a clone needs %d MB: free disk space", mb(n.free), mb(n.old), mb(n.clone))
	case !n.expendable:
		return false, fmt.Errorf("%d MB are free, but a clone needs %d MB. Removing the old data directory (%d MB) first would leave the primary with the only copy: "+
			"free disk space, or accept the risk with `holdfast reinit`", mb(n.free), mb(n.clone), mb(n.old))
	}
	return true, nil
}

// removeData renames and then removes the data directory, so that a partial one is never used.
func (rb *Rebuilder) removeData() error {
	if err := os.Rename(rb.DataDir, rb.staging.OldDir()); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return datadir.ExplainRenameError(err)
	}
	if err := atomicfile.SyncDir(filepath.Dir(rb.DataDir)); err != nil {
		return err
	}
	rb.walCache.Invalidate()
	return rb.staging.RemoveDirectory(rb.staging.OldDir())
}

// baseBackup takes a flushed base backup into newDir. WAL streams through slot, so the
// upstream can release it as the backup proceeds. A standby provides a temporary slot instead.
func (rb *Rebuilder) baseBackup(ctx context.Context, source cloneSource, slot string, plan *clonePlan) error {
	at, cred, of := source.at, source.cred, source.node
	if err := rb.MakeDir(rb.staging.NewDir(), 0o700); err != nil {
		return err
	}
	dir, err := rb.peers.WriteToolCredential(cred, "clone")
	if err != nil {
		return err
	}
	defer func() { _ = os.RemoveAll(dir) }()
	args := []string{"-D", rb.staging.NewDir(), "-c", "fast", "-X", "stream", "--progress", "--no-clean", "--no-password", "-d", rb.peers.ToolConninfo(at, dir, pgname.RoleReplication, "replication", "clone")}
	if !source.standby {
		args = append(args, "--slot", slot)
	}
	if err := rb.makeStages(plan); err != nil {
		return err
	}
	if plan.wal.dir != "" {
		args = append(args, "--waldir="+plan.wal.dir)
	}
	escape := strings.NewReplacer("=", `\=`, `\`, `\\`)
	for _, x := range plan.spaces {
		args = append(args, "--tablespace-mapping="+escape.Replace(x.source)+"="+escape.Replace(x.dir))
	}
	cmd := rb.Command(ctx, "pg_basebackup", args...)
	cmd.Dir = dir
	said := &progress{tell: func(done, total int64) { rb.setCloneProgress(&Copy{From: of, Done: done, Total: total}) }}
	cmd.Stderr = said
	if err := pgenv.Run(cmd); err != nil {
		return pgenv.ToolError(cmd, err, said.messages())
	}
	for _, m := range skippedFile.FindAllStringSubmatch(said.messages(), -1) {
		if filepath.IsAbs(m[1]) || postgres.HoldsData(m[1]) { // only a tablespace has absolute paths
			return fmt.Errorf("%s is a symbolic link on %s, and a clone would lack its files: move them back", m[1], of)
		}
	}
	return nil
}

// skippedFile matches the warning after which pg_basebackup still reports success.
var skippedFile = regexp.MustCompile(`skipping special file "(.*)"`)

// removeUnusedTablespaces removes cloned tablespaces that no data directory references.
func (rb *Rebuilder) removeUnusedTablespaces() error {
	unused, err := dircheck.UnusedTablespaces(rb.DataDir, rb.DataDir+staging.TablespaceSuffix)
	for _, dir := range unused {
		err = errors.Join(err, os.RemoveAll(dir))
	}
	return err
}

func (rb *Rebuilder) isUnusedTablespace(dir string) bool {
	unused, _ := dircheck.UnusedTablespaces(rb.DataDir, rb.DataDir+staging.TablespaceSuffix)
	return slices.Contains(unused, dir)
}

// installClone swaps the clone into place and records its incarnation.
func (rb *Rebuilder) installClone(ctx context.Context, n cluster.Incarnation, plan *clonePlan) error {
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	text := []byte(strconv.FormatUint(uint64(n), 10) + "\n")
	for name, b := range map[string][]byte{"standby.signal": nil, datadir.IncarnationName: text} {
		if err := rb.WriteDurable(filepath.Join(rb.staging.NewDir(), name), b); err != nil {
			return err
		}
	}
	if err := rb.User.As(func() error { return plan.old.CopyLinks(rb.staging.NewDir()) }); err != nil {
		return err
	}
	if err := rb.WriteDurable(rb.data.PendingIncarnationPath(), text); err != nil {
		return err
	}
	err := unix.Renameat2(unix.AT_FDCWD, rb.staging.NewDir(), unix.AT_FDCWD, rb.DataDir, unix.RENAME_EXCHANGE)
	if errors.Is(err, fs.ErrNotExist) {
		err = os.Rename(rb.staging.NewDir(), rb.DataDir)
	} else if errors.Is(err, unix.EINVAL) || errors.Is(err, unix.ENOSYS) { // not every file system can exchange
		if err = os.Rename(rb.DataDir, rb.staging.OldDir()); err == nil {
			if err = os.Rename(rb.staging.NewDir(), rb.DataDir); err != nil {
				err = errors.Join(err, os.Rename(rb.staging.OldDir(), rb.DataDir))
			}
		}
	}
	if err != nil {
		return datadir.ExplainRenameError(err)
	}
	if err := atomicfile.SyncDir(filepath.Dir(rb.DataDir)); err != nil {
		return err
	}
	if err := rb.staging.SettleLayout(); err != nil {
		return err
	}
	rb.walCache.Invalidate()
	rb.upstream.SetLacksWAL(false)
	if err := rb.config.Write(pgconf.BlockAll); err != nil {
		return err
	}
	if err := fileops.Remove(rb.data.RewindMarkerPath()); err != nil { // it referred to the old directory
		return err
	}
	if err := rb.data.SaveIncarnation(rb.DataDir, n); err != nil {
		return err
	}
	for _, dir := range []string{rb.staging.NewDir(), rb.staging.OldDir()} {
		if err := rb.staging.RemoveDirectory(dir); err != nil {
			rb.Log.Warn("cannot remove old data directory", "error", err)
		}
	}
	copiesErr := rb.removeOldCopies(plan, plan.all())
	if err := errors.Join(copiesErr, rb.removeUnusedTablespaces()); err != nil {
		rb.Log.Warn("cannot remove old tablespaces", "error", err)
	}
	return nil
}
