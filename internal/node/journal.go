package node

import (
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/sys/atomicfile"
)

// Failover is one change of primary as one node saw it; a moment that it did not
// see is zero. The nodes' records of an epoch together give all phases.
type Failover struct {
	Epoch    cluster.Epoch  `json:"epoch"`
	From     cluster.NodeID `json:"from"`
	To       cluster.NodeID `json:"to"`
	Silent   time.Time      `json:"silent,omitzero"`   // the former primary was last heard, and was well
	Began    time.Time      `json:"began,omitzero"`    // the epoch was raised
	Named    time.Time      `json:"named,omitzero"`    // the new one was named
	Promoted time.Time      `json:"promoted,omitzero"` // its Postgres takes writes; seen by itself
	Opened   time.Time      `json:"opened,omitzero"`   // k standbys confirmed, clients are let in; seen by itself
}

// kept is how many failovers are remembered.
const kept = 20

// journal is what this node has seen of the changes of primary.
type journal struct {
	self  cluster.NodeID
	all   []Failover
	saved []Failover // as on disk
	seen  int        // all that there were in this life
	heard time.Time
}

func (j *journal) last() *Failover {
	if len(j.all) == 0 {
		return nil
	}
	return &j.all[len(j.all)-1]
}

// journalFile keeps the failovers beyond the agent's life: when all agents have been
// restarted, somebody still wants to know about last night.
const journalFile = "failovers.json"

func (j *journal) load(dir string) error {
	b, err := os.ReadFile(filepath.Join(dir, journalFile))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err == nil {
		err = json.Unmarshal(b, &j.all)
	}
	j.all = j.all[:min(len(j.all), kept)]
	j.saved = slices.Clone(j.all)
	return err
}

// unsaved is what is to be written, nil if it was.
func (j *journal) unsaved() []Failover {
	if slices.Equal(j.all, j.saved) {
		return nil
	}
	j.saved = slices.Clone(j.all)
	return j.saved
}

func saveFailovers(dir string, all []Failover) error {
	b, err := json.Marshal(all)
	if err != nil {
		return err
	}
	return atomicfile.Write(filepath.Join(dir, journalFile), b, 0o600)
}

// keepJournal writes it in the background, since a disk may hang.
func (a *agent) keepJournal() (done chan struct{}) {
	done = make(chan struct{})
	if !a.keeping.TryLock() {
		return done
	}
	a.mu.Lock()
	all := a.journal.unsaved()
	a.mu.Unlock()
	if all == nil {
		a.keeping.Unlock()
		close(done)
		return done
	}
	go func() {
		defer close(done)
		defer a.keeping.Unlock()
		if err := saveFailovers(a.c.State, all); err != nil {
			a.log.Warn("cannot save failover history", "err", err)
		}
	}()
	return done
}

// see compares two views of the core.
func (j *journal) see(before, after cluster.View, now time.Time) {
	old, r := before.Register, after.Register
	if !before.Known || !after.Known {
		return
	}
	if r.Epoch > old.Epoch {
		f := Failover{Epoch: r.Epoch, From: old.Primary.Node}
		if r.Electing() { // who learns of it when it is over has not seen when it was
			f.Began = now
			if f.From != j.self { // it does not hear itself
				f.Silent = j.heard
			}
		}
		j.all = append(j.all, f)
		if len(j.all) > kept {
			j.all = append([]Failover(nil), j.all[1:]...)
		}
		j.seen++
	}
	f := j.last()
	if f == nil || f.Epoch != r.Epoch || j.seen == 0 { // an earlier life's record stays as it is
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
