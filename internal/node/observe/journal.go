package observe

import (
	"path/filepath"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/sys/statefile"
)

// maxFailovers is how many failovers the journal keeps.
const maxFailovers = 20

// journal is the history of failovers and switchovers, as this node has seen them.
type journal struct {
	self          cluster.NodeID
	failovers     []api.Failover
	saved         []api.Failover // as on disk
	count         int            // failovers since the agent started
	lastHeartbeat time.Time      // of a healthy primary

	handoverAt time.Time // when the primary was last known to be handing over
}

// handoverWindow is how long after journal.handoverAt an election counts as a switchover.
const handoverWindow = 2 * time.Second

func (j *journal) last() *api.Failover {
	if len(j.failovers) == 0 {
		return nil
	}
	return &j.failovers[len(j.failovers)-1]
}

// journalFile keeps the failovers across restarts of all agents.
func journalFile(dir string) *statefile.File[[]api.Failover] {
	return &statefile.File[[]api.Failover]{Path: filepath.Join(dir, "failovers.json"), Format: 1}
}

func (j *journal) load(dir string) (err error) {
	j.failovers, _, err = journalFile(dir).Load()
	j.failovers = j.failovers[:min(len(j.failovers), maxFailovers)]
	j.saved = slices.Clone(j.failovers)
	return err
}

// unsaved returns the failovers if they differ from the file, and counts them as saved. Otherwise it returns nil.
func (j *journal) unsaved() []api.Failover {
	if slices.Equal(j.failovers, j.saved) {
		return nil
	}
	j.saved = slices.Clone(j.failovers)
	return j.saved
}

// SaveJournal writes the journal in the background, since a disk may hang.
func (o *Observations) SaveJournal() (done chan struct{}) {
	done = make(chan struct{})
	if !o.saving.TryLock() {
		return done
	}
	o.mu.Lock()
	all := o.journal.unsaved()
	o.mu.Unlock()
	if all == nil {
		o.saving.Unlock()
		close(done)
		return done
	}
	go func() {
		defer close(done)
		defer o.saving.Unlock()
		if err := journalFile(o.dir).Save(all); err != nil {
			o.log.Warn("cannot save failover history", "error", err)
		}
	}()
	return done
}

// recordView adds or completes a failover, given two successive views of the core.
func (j *journal) recordView(before, after cluster.View, now time.Time) {
	old, r := before.ClusterState, after.ClusterState
	if !before.Known || !after.Known {
		return
	}
	if before.HandingOver {
		j.handoverAt = now
	}
	if r.Epoch > old.Epoch {
		f := api.Failover{Epoch: r.Epoch, From: old.Primary.Node, Planned: now.Sub(j.handoverAt) < handoverWindow}
		if r.Electing() { // a node that learns of it afterwards does not know its times
			f.Began = now
			if f.From != j.self { // a node gets no heartbeats from itself
				f.Silent = j.lastHeartbeat
			}
		}
		j.failovers = append(j.failovers, f)
		if len(j.failovers) > maxFailovers {
			j.failovers = append([]api.Failover(nil), j.failovers[1:]...)
		}
		j.count++
	}
	if r.Primary.Node != old.Primary.Node { // the new primary has announced nothing
		j.handoverAt = time.Time{}
	}
	f := j.last()
	if f == nil || f.Epoch != r.Epoch || j.count == 0 { // an earlier process's record stays as it is
		return
	}
	if !r.Electing() && f.To == "" {
		f.To = r.Primary.Node
		if !f.Began.IsZero() {
			f.Named = now
		}
	}
	if after.Open && f.Opened.IsZero() {
		f.Opened = now
	}
}

// recordEffect notes the time of the promotion, which the first write follows.
func (j *journal) recordEffect(e cluster.Effect, now time.Time) {
	if _, ok := e.(cluster.WriteRow); !ok {
		return
	}
	if f := j.last(); f != nil && j.count > 0 && f.Promoted.IsZero() {
		f.Promoted = now
	}
}
