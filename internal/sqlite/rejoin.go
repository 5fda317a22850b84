package sqlite

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"os"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// rejoin sets a superseded primary's file aside once another host has started an
// epoch. If that host gave up instead, the file stays and resumes as the primary.
func (n *node) rejoin(ctx context.Context) error {
	for {
		h, err := n.replica.History(ctx)
		if err != nil || h.Current == nil {
			return err
		}
		e, _, err := n.gatherEvidence(ctx, h)
		if err != nil {
			return err
		}
		if admit(e) == superseded {
			return n.retire(ctx)
		}
		if beat, err := n.replica.Heartbeat(ctx, h.Newest); err != nil || !beat.Alive() {
			return err
		}
		if !wait.Sleep(ctx, claimPoll) {
			return ctx.Err()
		}
	}
}

// retire sets the file of a former primary aside. With automatic failover each deployment does
// that, so a file whose every commit is in the history replaces the last such file.
func (n *node) retire(ctx context.Context) error {
	if !n.automatic { // the application may be running
		briefly, cancel := context.WithTimeout(ctx, requestTimeout) // for a reader that comes and goes
		defer cancel()
		if wait.Until(briefly, 10*time.Millisecond, func() bool { return !n.disk.inUse() }) != nil {
			return cmp.Or(ctx.Err(), refuse("%s is superseded, but a program still has it open: stop the application, then rejoin", n.shown))
		}
	}
	if !n.automatic || n.disk.fence() != nil || !n.fullyReplicated(ctx) {
		label := datedLabel()
		if path := n.changedSinceStop(ctx); path != "" {
			n.strayWrite(path + "." + label)
		}
		return n.disk.setAside(label)
	}
	if err := n.disk.remove(replicatedLabel); err != nil {
		return err
	}
	return n.disk.setAside(replicatedLabel)
}

// changedSinceStop returns a file that was written after this host's clean stop, as by a migration,
// or "". The handover was told as lossless, so nobody knows of those commits.
func (n *node) changedSinceStop(ctx context.Context) (path string) {
	if n.notices == nil {
		return ""
	}
	end, _ := n.disk.stagedEnd(ctx, byWAL)
	seal, _ := n.loadSeal()
	if fromAnotherEpoch := end.Epoch > 0 && end.TXID == 0; fromAnotherEpoch && (n.stoppedCleanly || seal.Stopped) {
		return n.Path
	}
	e, err := n.replica.Epoch(ctx, end.Epoch)
	if err != nil || e == nil || e.Node != n.dir.Node {
		return ""
	}
	if beat, err := n.replica.Heartbeat(ctx, e); err != nil || !beat.Complete {
		return ""
	}
	compare := func(d *database) error {
		if d.differsFromUpload(ctx) || d.hasOpenWrite(ctx) {
			path = d.Path
		}
		return nil
	}
	if n.directory == nil {
		_ = compare(n.database)
		return path
	}
	entries, err := dbfile.ReadCatalog(ctx, n.Path)
	if err != nil {
		return ""
	}
	for _, name := range n.directory.databases() {
		if !slices.ContainsFunc(entries, func(e dbfile.Entry) bool { return e.Name == name }) {
			return n.directory.memberFile(name).Path
		}
	}
	for _, entry := range entries {
		_ = n.directory.withMember(entry, compare)
	}
	return path
}

// differsFromUpload compares the contents if the WAL does not tell, as after a reader's checkpoint.
func (d *database) differsFromUpload(ctx context.Context) bool {
	if !exists(d.Path) {
		return false
	}
	end, whole := d.stagedEnd(ctx, byWAL)
	return !whole && end.TXID > 0 && errors.Is(d.requireEqualAt(ctx, end), ErrRefused)
}

// hasOpenWrite reports whether another program has a write transaction, which may still commit to a file that is set aside.
func (d *database) hasOpenWrite(ctx context.Context) bool {
	var e evidence
	return exists(d.Path) && d.inspect(ctx, &e) == nil && e.locked
}

// becomeStandby follows the removal of a primary's file. Whatever appears at its path from now on is not the database.
func (n *node) becomeStandby() error {
	n.dir.removeStaging()
	n.tidyNow.send()
	return n.dir.save(state{Role: roleStandby, Source: source(n.Bucket)})
}

// fullyReplicated reports whether the history provably contains every commit of the local file.
func (n *node) fullyReplicated(ctx context.Context) bool {
	end, ok := n.disk.stagedEnd(ctx, byContents)
	if !ok {
		return false
	}
	h, err := n.replica.History(ctx)
	for e := h.Current; err == nil && e != nil && e.Parent != nil; e, err = n.replica.Epoch(ctx, e.Parent.Epoch) {
		if e.Parent.Epoch <= end.Epoch {
			return !e.Forced && *e.Parent == end
		}
		if e.Forced {
			break
		}
	}
	return false
}

func removeIfPresent(path string) error {
	if err := os.Remove(path); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

func removeJournals(db string) error {
	if err := removeIfPresent(db + "-wal"); err != nil {
		return err
	}
	if err := removeIfPresent(db + "-shm"); err != nil {
		return err
	}
	return removeIfPresent(db + "-journal")
}
