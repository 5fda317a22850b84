// Package images detects acknowledged commits that were lost because disks were reverted to older images.
package images

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"sync/atomic"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/latch"
	"github.com/holdfast-db/holdfast/internal/node/observe"
	"github.com/holdfast-db/holdfast/internal/node/process"
	"github.com/holdfast-db/holdfast/internal/node/setaside"
	"github.com/holdfast-db/holdfast/internal/sys/pulse"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// Watcher implements instance.Images, which documents those methods.
type Watcher struct {
	proc     *process.Process
	obs      *observe.Observations
	setAside atomic.Bool // a data directory was set aside
	askAll   func(context.Context) (cluster.Membership, []*api.Local, []error)

	wentBack, inDoubt *latch.Alarm
}

// New returns a Watcher. ask returns the status of every member.
func New(p *process.Process, obs *observe.Observations, ask func(context.Context) (cluster.Membership, []*api.Local, []error)) *Watcher {
	return &Watcher{proc: p, obs: obs, askAll: ask,
		wentBack: latch.New(alarm.DataWentBack, p.Config.State, p.Alarms, p.Log), inDoubt: latch.New(alarm.CommitsInDoubt, p.Config.State, p.Alarms, p.Log)}
}

// Latches returns the alarms that stay up until an operator acknowledges them.
func (w *Watcher) Latches() []*latch.Alarm { return []*latch.Alarm{w.wentBack, w.inDoubt} }

func (w *Watcher) syncAlarms() {
	w.wentBack.Sync()
	w.inDoubt.Sync()
}

// The file has the last cluster.ClusterState.Confirmed position. It is never flushed: an older
// position is still true, and one that cannot be read counts as none.
const (
	confirmedFile   = "confirmed-lsn"
	confirmedFields = "1 %016X %08X %016X\n" // format, incarnation, timeline, LSN
)

// Run records the confirmed position while this node is the primary. It raises an alarm if the data
// directory is older than that position, and no other member has brought those commits back.
// It makes this node yield to a cluster whose Raft log has gone back behind promise.
func (w *Watcher) Run(ctx context.Context, promise cluster.Epoch) {
	saved := w.confirmed()
	f, err := os.OpenFile(filepath.Join(w.proc.Config.State, confirmedFile), os.O_CREATE|os.O_WRONLY, 0o600)
	if err != nil {
		w.proc.Log.Warn("cannot record the confirmed WAL position", "error", err)
	}
	defer f.Close()
	w.syncAlarms()
	var atStart cluster.Postgres // before Postgres writes new WAL
	observe.WaitFor(ctx, time.Minute, func() bool {
		atStart = w.obs.Latest().Postgres
		endIsKnown := atStart.Exists && !atStart.AtLeast
		return saved.LSN == 0 || endIsKnown
	})
	reverted := saved.LSN != 0 && !atStart.AtLeast && cluster.WentBack(saved, atStart)
	for wait.Sleep(ctx, pulse.Next(time.Now(), time.Second)) {
		v := w.obs.Latest()
		w.yieldIfClusterReverted(v, promise)
		serving := v.Open || v.Postgres.Upstream != ""
		if reverted && serving {
			reverted = false
			w.reportLoss(v.ClusterState, saved, atStart.End)
		}
		if s, ok := v.ClusterState.Confirmed(v.Postgres); ok && v.Open && s != saved {
			_, _ = f.WriteAt(fmt.Appendf(nil, confirmedFields, uint64(s.Member.Incarnation), uint32(s.Timeline), uint64(s.LSN)), 0)
			saved = s
		}
		w.syncAlarms()
		if w.setAside.Swap(false) {
			go setaside.Watch(ctx, w.proc)
		}
	}
}

// yieldIfClusterReverted ends this run of the agent if the other members were reverted to images,
// and have a healthy primary.
func (w *Watcher) yieldIfClusterReverted(v observe.Snapshot, promise cluster.Epoch) {
	state := v.ClusterState
	clusterReverted := v.Known && v.Postgres.Exists && state.WentOnFromImages(w.ownMember(v), promise)
	if !clusterReverted || !w.obs.LastHeartbeat(state.Primary.Node).Healthy {
		return
	}
	if state.Membership.Version == 0 {
		state.Membership = w.proc.Roster.Current()
	}
	w.proc.Cancel(&setaside.Yield{Peer: state.Primary.Node, Membership: state.Membership, Lineage: w.proc.Lineage.Get()})
}

// reportLoss raises the alarm if the cluster lacks the commits between end and confirmed.
func (w *Watcher) reportLoss(state cluster.ClusterState, confirmed cluster.Sighting, end cluster.LSN) {
	if state.GoesOnWithout(confirmed, w.obs.OwnWAL()) {
		w.wentBack.Raise(fmt.Sprintf("acknowledged commits from %s to at least %s on timeline %d are lost: the data directories came back from older images. "+
			"Only the archive or a newer image can have them; see docs/cluster/images.md. %s", end.Text(), confirmed.LSN.Text(), confirmed.Timeline, w.wentBack.HowToEnd()))
	}
}

// confirmed returns the recorded position, or the zero value.
func (w *Watcher) confirmed() (s cluster.Sighting) {
	text, _ := os.ReadFile(filepath.Join(w.proc.Config.State, confirmedFile))
	if _, err := fmt.Sscanf(string(text), confirmedFields, &s.Member.Incarnation, &s.Timeline, &s.LSN); err != nil {
		return cluster.Sighting{}
	}
	return s
}

func (w *Watcher) LostConfirmed(history []cluster.Branch, end cluster.LSN) bool {
	s, v := w.confirmed(), w.obs.Latest()
	return s.Member.Incarnation == v.Postgres.Incarnation && v.ClusterState.LostConfirmed(s, history, end)
}

func (w *Watcher) SharesWAL(upstream cluster.NodeID) bool { return w.obs.BothStreamed(upstream) }

func (w *Watcher) ownMember(v observe.Snapshot) cluster.Member {
	return cluster.Member{Node: w.proc.Self, Incarnation: v.Postgres.Incarnation}
}

func (w *Watcher) Synchronous() bool {
	v := w.obs.Latest()
	return v.ClusterState.InS(w.ownMember(v))
}

func (w *Watcher) SetAside() { w.setAside.Store(true) }
