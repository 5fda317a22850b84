package instance

import (
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/holdfast-db/holdfast/internal/cluster"
)

// upstreamState records which node the standby streams from.
type upstreamState struct {
	*env

	mu         sync.Mutex
	node       cluster.NodeID
	at         Endpoint
	needsClone bool   // the upstream lacks WAL that this node needs
	seq        uint64 // incremented by each follow, stop and rebuild
	supervised uint64 // the seq that has a supervisor, or 0
	leftAt     uint64 // the seq of the last stop, rebuild or change of upstream
	endCatchUp func() // see onLeave; may be nil

	fed atomic.Bool // a catch-up has added WAL since pollRefusing last read it
}

func (up *upstreamState) path() string { return filepath.Join(up.cfg.RunDir, "upstream") }

// set records the upstream, also for the next agent process.
func (up *upstreamState) set(node cluster.NodeID, at Endpoint) error {
	up.mu.Lock()
	defer up.mu.Unlock()
	if up.seq++; up.node != node {
		up.needsClone = false
		up.leave()
	}
	up.node, up.at = node, at
	return up.writeVolatile(up.path(), fmt.Appendf(nil, "%s %d %s\n", node, at.Port, at.Host))
}

// nodeAt returns the upstream's name if it has this address, or "".
func (up *upstreamState) nodeAt(host string, port int) cluster.NodeID {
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

// dismiss ends supervision of the current stream.
func (up *upstreamState) dismiss() {
	up.mu.Lock()
	defer up.mu.Unlock()
	up.seq++
	up.leave()
}

// onLeave has end called when the standby leaves the upstream of supervisor seq, which may be at once.
func (up *upstreamState) onLeave(seq uint64, end func()) {
	up.mu.Lock()
	defer up.mu.Unlock()
	if up.endCatchUp = end; up.leftAt > seq {
		end()
	}
}

// leave ends the catch-up. The caller holds mu, and has incremented seq.
func (up *upstreamState) leave() {
	up.leftAt = up.seq
	if up.endCatchUp != nil {
		up.endCatchUp()
	}
}

// lacksWAL reports whether the upstream no longer has WAL that this node needs.
func (up *upstreamState) lacksWAL() bool {
	up.mu.Lock()
	defer up.mu.Unlock()
	return up.needsClone
}

func (up *upstreamState) setLacksWAL(v bool) {
	up.mu.Lock()
	was := up.needsClone
	up.needsClone = v
	up.mu.Unlock()
	if was != v {
		up.pollNow()
	}
}

// endSupervision records that the supervisor of seq has exited.
func (up *upstreamState) endSupervision(seq uint64) {
	up.mu.Lock()
	defer up.mu.Unlock()
	if up.supervised == seq {
		up.supervised = 0
	}
}

func (up *upstreamState) isCurrent(seq uint64) bool {
	up.mu.Lock()
	defer up.mu.Unlock()
	return up.seq == seq
}

// beginSupervision records that the current stream has a supervisor.
func (up *upstreamState) beginSupervision() (seq uint64) {
	up.mu.Lock()
	defer up.mu.Unlock()
	up.supervised = up.seq
	return up.seq
}

func (up *upstreamState) isSupervised() bool {
	up.mu.Lock()
	defer up.mu.Unlock()
	return up.supervised != 0 && up.supervised == up.seq
}
