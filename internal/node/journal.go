package node

import (
	"path/filepath"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/sys/statefile"
)

// kept is how many failovers are remembered.
const kept = 20

// journal is what this node has seen of the changes of primary.
type journal struct {
	self  cluster.NodeID
	all   []api.Failover
	saved []api.Failover // as on disk
	seen  int            // all that there were since the agent started
	heard time.Time

	announced time.Time // when the primary was last known to be handing over
}

// announcedFor is how long after that an election is taken for its switchover.
const announcedFor = 2 * time.Second

func (j *journal) last() *api.Failover {
	if len(j.all) == 0 {
		return nil
	}
	return &j.all[len(j.all)-1]
}

// journalFile keeps the failovers across restarts: when all agents have been
// restarted, somebody still wants to know about last night.
func journalFile(dir string) *statefile.File[[]api.Failover] {
	return &statefile.File[[]api.Failover]{Path: filepath.Join(dir, "failovers.json"), Format: 1}
}

func (j *journal) load(dir string) (err error) {
	j.all, _, err = journalFile(dir).Load()
	j.all = j.all[:min(len(j.all), kept)]
	j.saved = slices.Clone(j.all)
	return err
}

// unsaved is what is to be written, nil if it was.
func (j *journal) unsaved() []api.Failover {
	if slices.Equal(j.all, j.saved) {
		return nil
	}
	j.saved = slices.Clone(j.all)
	return j.saved
}

// saveJournal writes the journal in the background, since a disk may hang.
func (o *observations) saveJournal() (done chan struct{}) {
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
			o.log.Warn("cannot save failover history", "err", err)
		}
	}()
	return done
}

// see compares two views of the core.
func (j *journal) see(before, after cluster.View, now time.Time) {
	old, r := before.ClusterState, after.ClusterState
	if !before.Known || !after.Known {
		return
	}
	if before.HandingOver {
		j.announced = now
	}
	if r.Epoch > old.Epoch {
		f := api.Failover{Epoch: r.Epoch, From: old.Primary.Node, Planned: now.Sub(j.announced) < announcedFor}
		if r.Electing() { // who learns of it when it is over has not seen when it was
			f.Began = now
			if f.From != j.self { // it does not hear itself
				f.Silent = j.heard
			}
		}
		j.all = append(j.all, f)
		if len(j.all) > kept {
			j.all = append([]api.Failover(nil), j.all[1:]...)
		}
		j.seen++
	}
	f := j.last()
	if f == nil || f.Epoch != r.Epoch || j.seen == 0 { // an earlier process's record stays as it is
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

// did notes the effects that mark a phase.
func (j *journal) did(e cluster.Effect, now time.Time) {
	if _, ok := e.(cluster.WriteRow); !ok {
		return
	}
	if f := j.last(); f != nil && j.seen > 0 && f.Promoted.IsZero() {
		f.Promoted = now
	}
}
