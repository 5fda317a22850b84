package transport

import (
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// An agent may be started on two hosts by mistake, with one certificate. Peers therefore
// accept messages from one process per node. A second waits until the first has gone or
// is silent. If both stay active, the newer one is told to exit.

// duplicateName is said on a connection for messages to an agent that is refused.
const duplicateName = 'D'

const (
	processSilent  = time.Second     // without a word for so long, a process has gone: heartbeats come every 100 ms
	duplicateAfter = 3 * time.Second // for so long beside another one, it is a second agent
)

// process is one that messages are taken from.
type process struct {
	Handshake
	conns   int
	heardAt time.Time
	refused bool
}

// admit waits until messages of this process may be taken; nil: never.
func (p *Peers) admit(from cluster.NodeID, who Handshake) *process {
	began := time.Now()
	for {
		if l, done := p.tryAdmit(from, who, began); done {
			return l
		}
		if !wait.Sleep(p.ctx, 50*time.Millisecond) {
			return nil
		}
	}
}

func (p *Peers) tryAdmit(from cluster.NodeID, who Handshake, began time.Time) (*process, bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	l := p.processes[from]
	switch {
	case l != nil && l.ProcessID == who.ProcessID && l.refused:
		return nil, true
	case l != nil && l.ProcessID == who.ProcessID:
		l.conns++
		return l, true
	case l == nil || l.conns == 0 || time.Since(l.heardAt) > processSilent:
	case time.Since(began) < duplicateAfter:
		return nil, false
	case l.Since <= who.Since:
		return nil, true
	}
	if l != nil { // it began later, or was silent: should it speak again, it has to ask anew
		l.refused = true
	}
	l = &process{Handshake: who, conns: 1, heardAt: time.Now()}
	p.processes[from] = l
	return l, true
}

// heard notes a word of a process; false: nothing more is to be taken from it.
func (p *Peers) heard(l *process) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	l.heardAt = time.Now()
	return !l.refused
}

func (p *Peers) leave(l *process) {
	p.mu.Lock()
	l.conns--
	p.mu.Unlock()
}
