package backup

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/archive/basebackup"
	"github.com/holdfast-db/holdfast/internal/archive/datafiles"
	"github.com/holdfast-db/holdfast/internal/cluster"
)

// workers returns the members on which to try a backup, in order.
func (sc *scheduler) workers() []cluster.NodeID {
	s := sc.service
	state := s.State()
	nodes := standbys(state)
	if i := slices.Index(nodes, sc.lastBy); i > 0 { // members' pages differ in hint bits, which a comparison would store
		nodes[0], nodes[i] = nodes[i], nodes[0]
	}
	nodes = append(nodes, s.Self)
	var readers []cluster.NodeID
	for _, x := range state.Postgres.Senders {
		if n, _ := state.ClusterState.Node(x.Member.Node); x.Named && x.Streaming && n.Reader {
			readers = append(readers, n.ID)
		}
	}
	return backupSources(nodes, readers, slices.Collect(maps.Values(sc.distrusted)), s.Damaged)
}

// backupSources leaves out damaged members while any other is sound, even a read replica. Members
// whose backup failed verification come last.
func backupSources(nodes, readers, distrusted []cluster.NodeID, damaged func(cluster.NodeID) bool) []cluster.NodeID {
	sound := slices.DeleteFunc(slices.Clone(nodes), damaged)
	if len(sound) == 0 {
		sound = slices.DeleteFunc(readers, damaged)
	}
	if len(sound) == 0 {
		return nodes
	}
	var first, last []cluster.NodeID
	for _, n := range sound {
		if slices.Contains(distrusted, n) {
			last = append(last, n)
		} else {
			first = append(first, n)
		}
	}
	return append(first, last...)
}

// noteFailedBackups remembers who took the backups that are intact in the archive and yet failed
// verification. That member checks its pages; if it is unknown, all do.
func (sc *scheduler) noteFailedBackups(c *archive.Catalog) {
	failed := map[string]cluster.NodeID{}
	for _, b := range c.Backups {
		if v := b.Verification; v == nil || v.Failure == "" {
			continue
		}
		member := cluster.NodeID(basebackup.MemberOf(b))
		failed[b.ID] = member
		if _, known := sc.distrusted[b.ID]; known {
			continue
		}
		for _, n := range sc.service.State().ClusterState.Nodes {
			if !n.Witness && (member == "" || member == n.ID) {
				sc.service.Suspect(n.ID)
			}
		}
	}
	sc.distrusted = failed
}

// markSuspects records in the archive, and in c, which backups were taken by a member that may have
// had a damaged page at the time.
func (sc *scheduler) markSuspects(ctx context.Context, c *archive.Catalog) error {
	doubts := sc.service.Doubts(ctx)
	for i := range c.Backups {
		b := &c.Backups[i]
		if member := basebackup.MemberOf(*b); b.Suspect == "" && doubts[cluster.NodeID(member)].Overlaps(b.BeginTime, b.EndTime) {
			b.Suspect = suspectBecause(member)
			if err := sc.archive.MarkSuspect(ctx, b.ID, b.Suspect); err != nil {
				return err
			}
			sc.tracker.ResetBackups()
			sc.service.Log.Warn("backup may hold a damaged page", "backup", b.ID, "node", member)
		}
		sc.newestSuspect = b.Suspect != ""
	}
	return nil
}

func suspectBecause(member string) string {
	return "it was taken on " + member + ", whose next page check found damage"
}

// damageChanged reports whether the damaged members differ from those at the last call.
func (sc *scheduler) damageChanged() bool {
	was := sc.damaged
	sc.damaged = nil
	for _, n := range sc.service.State().ClusterState.Nodes {
		if sc.service.Damaged(n.ID) {
			sc.damaged = append(sc.damaged, n.ID)
		}
	}
	return !slices.Equal(was, sc.damaged)
}

// mayHoldDamage reports whether the newest backup is suspect, and a sound member could take another.
func (sc *scheduler) mayHoldDamage() bool {
	return sc.newestSuspect && !sc.service.Damaged(sc.workers()[0])
}

// hadDamageSince reports whether any member has had, or may have had, a damaged page since a time.
func (sc *scheduler) hadDamageSince(ctx context.Context, since time.Time) bool {
	for _, doubt := range sc.service.Doubts(ctx) {
		if doubt.Overlaps(since, time.Now()) {
			return true
		}
	}
	return false
}

// suggestsDamage reports whether a backup failed on one of the server's files.
func suggestsDamage(err error) bool {
	e, ok := errors.AsType[*pgconn.PgError](err)
	return errors.Is(err, datafiles.ErrDamaged) || ok && (strings.HasPrefix(e.Code, "XX") || strings.HasPrefix(e.Code, "58"))
}
