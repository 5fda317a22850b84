package instance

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
	"github.com/holdfast-db/holdfast/internal/node/instance/dircheck"
	"github.com/holdfast-db/holdfast/internal/node/instance/disklayout"
	"github.com/holdfast-db/holdfast/internal/node/instance/proc"
	"github.com/holdfast-db/holdfast/internal/postgres"
	"github.com/holdfast-db/holdfast/internal/sys/atomicfile"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// rebuilder rewinds or reclones the data directory.
type rebuilder struct {
	*env
	config     *pgConfig
	walFiles   *walFiles
	peers      *peerClient
	upstream   *upstreamState
	data       *dataDirectory
	postmaster *postmaster
	walCache   *walCache
	sessions   *sessions
	catchUp    *catchUp
	staging    *stagingArea
	agent      rebuildAgent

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

// newRebuilder does no I/O.
func newRebuilder(en *env, config *pgConfig, walFiles *walFiles, peers *peerClient,
	upstream *upstreamState, data *dataDirectory, pm *postmaster, walCache *walCache,
	ss *sessions, catchUp *catchUp, area *stagingArea, agent rebuildAgent) *rebuilder {
	return &rebuilder{env: en, config: config, walFiles: walFiles, peers: peers, upstream: upstream,
		data: data, postmaster: pm, walCache: walCache, sessions: ss, catchUp: catchUp,
		staging: area, agent: agent}
}

// rebuildAgent is what a rebuild asks of the rest of the agent. instance.Config describes the fields.
type rebuildAgent struct {
	Sound            cluster.Incarnation
	Spare, Redundant func() bool
	Suspect          func(cluster.NodeID)
	Repair           func(ctx context.Context, of cluster.NodeID, request io.Reader) (io.ReadCloser, error)
	LinkSet          LinkSetFunc
	Seed             SeedFunc
	ArchivedWAL      ArchivedWALFunc
	Images           Images
}

// cloneSource is the server whose files a clone copies.
type cloneSource struct {
	node    cluster.NodeID
	at      Endpoint
	cred    Credential
	standby bool
	basis   basis
}

// cloneFrom replaces the data directory with a base backup of from, which is upstream or one of
// its standbys. The old one stays until the new one is complete, if both fit and it may be needed.
func (rb *rebuilder) cloneFrom(ctx context.Context, upstream, from cluster.NodeID) error {
	if err := wait.Until(ctx, 20*time.Millisecond, rb.staging.mu.TryLock); err != nil {
		return err
	}
	defer rb.staging.mu.Unlock()
	at, cred, err := rb.peers.resolve(ctx, upstream)
	if err != nil {
		return err
	}
	source := cloneSource{node: from, at: at, cred: cred, standby: from != upstream}
	if source.standby {
		if source.at, source.cred, err = rb.peers.resolve(ctx, from); err != nil {
			return err
		}
	}
	if err := disklayout.CheckMounts(rb.cfg.DataDir); err != nil {
		return err
	}
	wantsFull := exists(rb.fullCopyPath())
	if source.basis, err = rb.chooseBasis(ctx, from); err != nil {
		return err
	}
	rb.upstream.dismiss()
	if err := rb.postmaster.terminate(ctx, rebuildStopTimeout); err != nil {
		return err
	}
	if err := rb.postmaster.awaitOrphans(ctx); err != nil {
		return err
	}
	rb.catchUp.removeSpool()
	if err := rb.clearForClone(source.basis); err != nil {
		return err
	}
	if err := rb.saveOldWAL(ctx, upstream); err != nil {
		return err
	}
	was := SlotName(cluster.Member{Node: rb.cfg.Self, Incarnation: rb.data.currentIncarnation()})
	plan, oldFirst, err := rb.planClone(ctx, at, cred, upstream, was, source)
	if err != nil {
		return err
	}
	if plan.tight = oldFirst; oldFirst && source.basis == fromNothing {
		rb.log.Warn("not enough disk space for two copies, removing old data directory before clone")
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
	n, err := newIncarnation()
	if err != nil {
		return err
	}
	slot := SlotName(cluster.Member{Node: rb.cfg.Self, Incarnation: n})
	// Drop slots even if the agent is stopping: otherwise they stay until the next clone.
	drop := func(slot string) {
		if err := rb.peers.dropSlot(context.WithoutCancel(ctx), at, cred, slot); err != nil {
			rb.log.Info("cannot drop unused replication slot on upstream", "slot", slot, "error", err)
		}
	}
	// From here on the upstream keeps what the new directory will need.
	if err := rb.peers.createSlot(ctx, at, cred, slot); err != nil {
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
		return remove(rb.fullCopyPath())
	}
	return nil
}

// removeLeftovers removes the directories of interrupted clones.
func (rb *rebuilder) removeLeftovers() error {
	rb.killOrphanedBackups()
	if err := rb.discardLinked(); err != nil {
		return err
	}
	if err := rb.staging.removeDirectory(rb.staging.newDir()); err != nil {
		return err
	}
	return rb.staging.removeDirectory(rb.staging.oldDir())
}

// killOrphanedBackups kills pg_basebackup's WAL streamer, which outlives a killed agent.
func (rb *rebuilder) killOrphanedBackups() {
	for _, pid := range proc.PIDs() {
		if p, name, ok := proc.ReadStat(pid); ok && name == "pg_basebackup" && strings.Contains(proc.Title(pid)+" ", " "+rb.staging.newDir()+" ") {
			_ = proc.Signal(p, syscall.SIGKILL)
		}
	}
}

// cleanUp removes leftovers of an earlier agent process. It does nothing during a clone, or if
// the data directory is missing, since a leftover may be the only copy.
func (rb *rebuilder) cleanUp() {
	if !exists(filepath.Join(rb.cfg.DataDir, "PG_VERSION")) || !rb.staging.mu.TryLock() {
		return
	}
	defer rb.staging.mu.Unlock()
	if err := rb.removeLeftovers(); err != nil {
		rb.log.Warn("cannot remove leftovers of an earlier clone", "error", err)
	}
}

// saveOldWAL saves the WAL that upstream may lack, from the directory that is being replaced.
func (rb *rebuilder) saveOldWAL(ctx context.Context, upstream cluster.NodeID) error {
	if !exists(filepath.Join(rb.cfg.DataDir, "pg_wal")) || rb.data.rewindInterrupted() || rb.data.hasOtherMajor() {
		return nil // after a rewind the WAL is the source's; ours was saved before
	}
	rep, err := rb.walCache.scan(ctx, serverWAL{}, scanFlushed)
	if err != nil {
		rb.log.Warn("cannot read old WAL, recloning without saving it", "error", err)
		return nil
	}
	kept := cluster.Sighting{Member: cluster.Member{Incarnation: rb.data.currentIncarnation()}, LSN: rep.End}
	if rb.saved.of == kept && rb.saved.complete {
		return nil // saved by an earlier attempt
	}
	chain, _ := rb.walFiles.chain()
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
	dir, whole, err := rb.walFiles.save(ctx, savedWALNote{Why: "reclone", Member: rb.data.currentIncarnation(), Upstream: upstream}, rep, from, into)
	rb.saved = savedWAL{of: kept, dir: dir, complete: whole && err == nil}
	if err != nil {
		if ctx.Err() != nil {
			return err
		}
		rb.log.Warn("cannot save old WAL before reclone", "error", err) // the disk may be full, which the clone fixes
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
func (rb *rebuilder) planClone(ctx context.Context, at Endpoint, cred Credential, upstream cluster.NodeID, keep string, source cloneSource) (plan *clonePlan, oldFirst bool, err error) {
	c, err := rb.connectSource(ctx, at, cred, time.Second)
	if err != nil {
		return nil, false, err
	}
	defer closeConn(c)
	var major int
	var idle []string
	if err := c.QueryRow(ctx, `SELECT current_setting('server_version_num')::int / 10000,
		(SELECT coalesce(array_agg(slot_name::text), '{}') FROM pg_replication_slots WHERE slot_type = 'physical' AND NOT active)`).Scan(&major, &idle); err != nil {
		return nil, false, fmt.Errorf("query Postgres on %s: %w", upstream, err)
	}
	if major != rb.major {
		return nil, false, fmt.Errorf("the cluster runs PostgreSQL %d, but %s contains version %d: install PostgreSQL %d or correct postgres.bin", major, rb.cfg.BinDir, rb.major, major)
	}
	for _, slot := range idle {
		if m, ours := ParseSlot(slot); ours && m.Node == rb.cfg.Self && slot != keep {
			if err := rb.peers.dropSlot(ctx, at, cred, slot); err != nil {
				return nil, false, fmt.Errorf("drop slot %s of an interrupted clone: %w", slot, err)
			}
		}
	}
	rate := walRate(ctx, c)
	if source.standby { // its tablespaces may be elsewhere
		if c, err = rb.peers.dial(ctx, source.at, source.cred, false); err != nil {
			return nil, false, err
		}
		defer closeConn(c)
	}
	var size int64
	// The base backup covers all databases.
	err = c.QueryRow(ctx, "SELECT sum(pg_database_size(oid))::bigint FROM pg_database").Scan(&size)
	if sqlState(err) != "" { // assume the old size
		rb.log.Info("cannot get database size, estimating from old data directory", "error", err)
		size, err = treeSize(rb.cfg.DataDir), nil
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
func (rb *rebuilder) removeData() error {
	if err := os.Rename(rb.cfg.DataDir, rb.staging.oldDir()); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return explainRenameError(err)
	}
	if err := atomicfile.SyncDir(filepath.Dir(rb.cfg.DataDir)); err != nil {
		return err
	}
	rb.walCache.invalidate()
	return rb.staging.removeDirectory(rb.staging.oldDir())
}

// baseBackup takes a flushed base backup into newDir. WAL streams through slot, so the
// upstream can release it as the backup proceeds. A standby provides a temporary slot instead.
func (rb *rebuilder) baseBackup(ctx context.Context, source cloneSource, slot string, plan *clonePlan) error {
	at, cred, of := source.at, source.cred, source.node
	if err := rb.makeDir(rb.staging.newDir(), 0o700); err != nil {
		return err
	}
	dir, err := rb.peers.writeToolCredential(cred, "clone")
	if err != nil {
		return err
	}
	defer func() { _ = os.RemoveAll(dir) }()
	args := []string{"-D", rb.staging.newDir(), "-c", "fast", "-X", "stream", "--progress", "--no-clean", "--no-password", "-d", rb.peers.toolConninfo(at, dir, roleReplication, "replication", "clone")}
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
	cmd := rb.command(ctx, "pg_basebackup", args...)
	cmd.Dir = dir
	said := &progress{tell: func(done, total int64) { rb.setCloneProgress(&Copy{From: of, Done: done, Total: total}) }}
	cmd.Stderr = said
	if err := run(cmd); err != nil {
		return toolError(cmd, err, said.messages())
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
func (rb *rebuilder) removeUnusedTablespaces() error {
	unused, err := dircheck.UnusedTablespaces(rb.cfg.DataDir, rb.cfg.DataDir+tablespaceSuffix)
	for _, dir := range unused {
		err = errors.Join(err, os.RemoveAll(dir))
	}
	return err
}

func (rb *rebuilder) isUnusedTablespace(dir string) bool {
	unused, _ := dircheck.UnusedTablespaces(rb.cfg.DataDir, rb.cfg.DataDir+tablespaceSuffix)
	return slices.Contains(unused, dir)
}

// installClone swaps the clone into place and records its incarnation.
func (rb *rebuilder) installClone(ctx context.Context, n cluster.Incarnation, plan *clonePlan) error {
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	text := []byte(strconv.FormatUint(uint64(n), 10) + "\n")
	for name, b := range map[string][]byte{"standby.signal": nil, incarnationName: text} {
		if err := rb.writeDurable(filepath.Join(rb.staging.newDir(), name), b); err != nil {
			return err
		}
	}
	if err := rb.user.as(func() error { return plan.old.CopyLinks(rb.staging.newDir()) }); err != nil {
		return err
	}
	if err := rb.writeDurable(rb.data.pendingIncarnationPath(), text); err != nil {
		return err
	}
	err := unix.Renameat2(unix.AT_FDCWD, rb.staging.newDir(), unix.AT_FDCWD, rb.cfg.DataDir, unix.RENAME_EXCHANGE)
	if errors.Is(err, fs.ErrNotExist) {
		err = os.Rename(rb.staging.newDir(), rb.cfg.DataDir)
	} else if errors.Is(err, unix.EINVAL) || errors.Is(err, unix.ENOSYS) { // not every file system can exchange
		if err = os.Rename(rb.cfg.DataDir, rb.staging.oldDir()); err == nil {
			if err = os.Rename(rb.staging.newDir(), rb.cfg.DataDir); err != nil {
				err = errors.Join(err, os.Rename(rb.staging.oldDir(), rb.cfg.DataDir))
			}
		}
	}
	if err != nil {
		return explainRenameError(err)
	}
	if err := atomicfile.SyncDir(filepath.Dir(rb.cfg.DataDir)); err != nil {
		return err
	}
	if err := rb.staging.settleLayout(); err != nil {
		return err
	}
	rb.walCache.invalidate()
	rb.upstream.setLacksWAL(false)
	if err := rb.config.write(ssnBlockAll); err != nil {
		return err
	}
	if err := remove(rb.data.rewindMarkerPath()); err != nil { // it referred to the old directory
		return err
	}
	if err := rb.data.saveIncarnation(rb.cfg.DataDir, n); err != nil {
		return err
	}
	for _, dir := range []string{rb.staging.newDir(), rb.staging.oldDir()} {
		if err := rb.staging.removeDirectory(dir); err != nil {
			rb.log.Warn("cannot remove old data directory", "error", err)
		}
	}
	copiesErr := rb.removeOldCopies(plan, plan.all())
	if err := errors.Join(copiesErr, rb.removeUnusedTablespaces()); err != nil {
		rb.log.Warn("cannot remove old tablespaces", "error", err)
	}
	return nil
}
