package peer

import (
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgenv"
)

// Upstream records which node the standby streams from.
type Upstream struct {
	*pgenv.Env

	mu         sync.Mutex
	node       cluster.NodeID
	at         Endpoint
	needsClone bool   // the upstream lacks WAL that this node needs
	seq        uint64 // incremented by each follow, stop and rebuild
	supervised uint64 // the seq that has a supervisor, or 0
	leftAt     uint64 // the seq of the last stop, rebuild or change of upstream
	endCatchUp func() // see OnLeave; may be nil

	fed atomic.Bool
}

// NoteFed records that a catch-up has added WAL.
func (up *Upstream) NoteFed() { up.fed.Store(true) }

// TakeFed reports whether NoteFed was called since the last TakeFed.
func (up *Upstream) TakeFed() bool { return up.fed.Swap(false) }

func (up *Upstream) path() string { return filepath.Join(up.RunDir, "upstream") }

// Set records the upstream, also for the next agent process.
func (up *Upstream) Set(node cluster.NodeID, at Endpoint) error {
	up.mu.Lock()
	defer up.mu.Unlock()
	up.seq++
	if up.node != node {
		up.needsClone = false
		up.leave()
	}
	up.node, up.at = node, at
	return up.WriteVolatile(up.path(), fmt.Appendf(nil, "%s %d %s\n", node, at.Port, at.Host))
}

// NodeAt returns the upstream's name if it has this address, or "".
func (up *Upstream) NodeAt(host string, port int) cluster.NodeID {
	up.mu.Lock()
	defer up.mu.Unlock()
	if up.node == "" {
		b, err := os.ReadFile(up.path())
		if f := strings.Fields(string(b)); err == nil && len(f) == 3 {
			up.node, up.at.Host = cluster.NodeID(f[0]), f[2]
			up.at.Port, _ = strconv.Atoi(f[1])
		}
	}
	if up.node != "" && up.at.Port == port && (up.at.Host == host || host == "") {
		return up.node
	}
	return ""
}

// Dismiss ends supervision of the current stream.
func (up *Upstream) Dismiss() {
	up.mu.Lock()
	defer up.mu.Unlock()
	up.seq++
	up.leave()
}

// OnLeave has end called when the standby leaves the upstream of supervisor seq, which may be at once.
func (up *Upstream) OnLeave(seq uint64, end func()) {
	up.mu.Lock()
	defer up.mu.Unlock()
	up.endCatchUp = end
	if up.leftAt > seq {
		end()
	}
}

// leave ends the catch-up. The caller holds mu, and has incremented seq.
func (up *Upstream) leave() {
	up.leftAt = up.seq
	if up.endCatchUp != nil {
		up.endCatchUp()
	}
}

// LacksWAL reports whether the upstream no longer has WAL that this node needs.
func (up *Upstream) LacksWAL() bool {
	up.mu.Lock()
	defer up.mu.Unlock()
	return up.needsClone
}

// SetLacksWAL records whether only a clone can help. The next poll tells the core.
func (up *Upstream) SetLacksWAL(v bool) {
	up.mu.Lock()
	was := up.needsClone
	up.needsClone = v
	up.mu.Unlock()
	if was != v {
		up.PollNow()
	}
}

// EndSupervision records that the supervisor of seq has exited.
func (up *Upstream) EndSupervision(seq uint64) {
	up.mu.Lock()
	defer up.mu.Unlock()
	if up.supervised == seq {
		up.supervised = 0
	}
}

// IsCurrent reports whether supervisor seq still watches the present stream.
func (up *Upstream) IsCurrent(seq uint64) bool {
	up.mu.Lock()
	defer up.mu.Unlock()
	return up.seq == seq
}

// BeginSupervision records that the current stream has a supervisor.
func (up *Upstream) BeginSupervision() (seq uint64) {
	up.mu.Lock()
	defer up.mu.Unlock()
	up.supervised = up.seq
	return up.seq
}

// IsSupervised reports whether the present stream has a supervisor.
func (up *Upstream) IsSupervised() bool {
	up.mu.Lock()
	defer up.mu.Unlock()
	return up.supervised != 0 && up.supervised == up.seq
}
