package images

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/api"
)

func (w *Watcher) Unwitnessed(ctx context.Context, t cluster.Timeline) []string {
	v := w.obs.Latest()
	if v.ClusterState.GaveUp(v.Postgres.History, v.Postgres.End) {
		return nil
	}
	if slices.ContainsFunc(v.ClusterState.Chain, func(b cluster.Branch) bool { return b.Forced && b.Timeline > t }) {
		return nil // that loss is certain, and the failover's notification says so
	}
	own := w.ownMember(v)
	for _, h := range w.proc.Roster.Current().Hosts { // a member that has seen this data directory on a later timeline
		if slices.ContainsFunc(w.obs.LastHeartbeat(h.Name).Seen, func(s cluster.Sighting) bool { return s.Member == own && s.Timeline > t }) {
			return []string{string(w.proc.Self)}
		}
	}
	if s := w.confirmed(); s.Timeline != t || s.Member.Incarnation != w.obs.Latest().Postgres.Incarnation { // it was a standby
		return nil
	}
	_, answers, _ := w.askAll(ctx)
	return unwitnessed(w.proc.Self, answers)
}

// unwitnessed returns the standbys whose agents did not run from former's last heartbeat until the
// election that replaced it. One that ran throughout has kept its disk.
func unwitnessed(former cluster.NodeID, answers []*api.Local) (names []string) {
	var epoch cluster.Epoch
	others := slices.DeleteFunc(slices.Clone(answers), func(l *api.Local) bool { return l == nil || l.Node == former })
	for _, l := range others {
		for _, f := range l.Failovers {
			if f.From == former {
				epoch = max(epoch, f.Epoch)
			}
		}
	}
	for _, l := range others {
		saw := func(f api.Failover) bool { return f.Epoch == epoch && (f.Began.IsZero() || !f.Silent.IsZero()) }
		n, listed := l.ClusterState.Node(l.Node)
		isStandby := listed && !n.Witness && !n.Reader
		if isStandby && !slices.ContainsFunc(l.Failovers, saw) {
			names = append(names, string(l.Node))
		}
	}
	return names
}

func (w *Watcher) InDoubt(restarted []string, from, to cluster.LSN, dir string) {
	text := fmt.Sprintf("%s had commits between %s and %s that the new primary lacks. No client saw them acknowledged, unless the disk of %s came back from an older image or lost flushed writes during the restart. "+
		"If so, they are lost: their WAL is in %s; see docs/cluster/images.md", w.proc.Self, from.Text(), to.Text(), strings.Join(restarted, " or "), dir)
	if restarted[0] == string(w.proc.Self) {
		text = fmt.Sprintf("%s came back from an image with commits between %s and %s that the cluster lacks, and that may have been acknowledged. "+
			"That image has them, and their WAL is in %s; see docs/cluster/images.md", w.proc.Self, from.Text(), to.Text(), dir)
	}
	w.inDoubt.Raise(text + ". " + w.inDoubt.HowToEnd())
}
