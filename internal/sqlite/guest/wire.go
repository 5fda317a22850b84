// Package guest runs a second version of the application on the primary's host, as a deploy with Kamal needs.
//
// A guest is a `holdfast sqlite run` that finds the state directory locked. The process that has the lock, the holder,
// lends it short parts of its lease and admits its commits. When the holder stops, the guest's application waits,
// paused, until a process on this host is the primary again. DESIGN.md says why that is safe.
package guest

import (
	"bufio"
	"encoding/json"
	"fmt"
	"net"
	"os"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/guard"
)

// The routes of the control socket that a guest uses.
const (
	Route     = "/guest"
	GateRoute = "/exec/2" // its number is the version of gate.Write
)

const (
	version = 2
	// maxLine bounds a message. The longest has the application's command, which Linux limits to 128 kB.
	maxLine = 1 << 20

	// term is the most that a holder lends of its lease at once. It is shorter than any link lease.
	term = 500 * time.Millisecond
	// Expiry is the time after the last order by which a guest's guard has paused its application.
	Expiry      = term + 400*time.Millisecond
	orderPeriod = 50 * time.Millisecond
	// answerLimit is how long either end waits for a greeting, or for room to write.
	answerLimit = 5 * time.Second
)

// Identity is what a guest and a holder compare. It is the guest's first message.
type Identity struct {
	Version int    `json:"version"`
	Path    string `json:"path"`
	URL     string `json:"url"`
	Network string `json:"network"` // its namespace
	Command string `json:"command"`
}

// Identify describes this process, which runs command on the database at path.
func Identify(path, url, command string) Identity {
	network, _ := os.Readlink("/proc/self/ns/net") // without namespaces, there is only one network
	return Identity{Version: version, Path: path, URL: url, Network: network, Command: command}
}

// refusal returns why the holder i accepts no such guest, or "".
func (i Identity) refusal(guest Identity) string {
	switch {
	case guest.Version != i.Version:
		return "the two releases of holdfast cannot share a database"
	case guest.URL != i.URL:
		return "it replicates to " + i.URL
	case guest.Path != i.Path:
		return "it has the volume at another path: " + i.Path
	case guest.Network == i.Network && guest.Command == i.Command:
		return "it runs the same command in the same network namespace, so the application's port is taken"
	}
	return ""
}

// Welcome is the holder's answer to an Identity.
type Welcome struct {
	Refused string        `json:"refused,omitempty"`
	Network string        `json:"network"`
	Clock   time.Duration `json:"clock"` // guard.Clock
	Role    string        `json:"role"`
	Epoch   uint64        `json:"epoch"`
	Healthy bool          `json:"healthy"`
	Gated   bool          `json:"gated"` // the guest's application must run behind a gate
	Orders  bool          `json:"orders"`
}

// action is what a holder wants of a guest's application.
type action string

const (
	run   action = "run"
	pause action = "pause" // until the next primary on this host
	stop  action = "stop"
)

// order follows a Welcome that announces orders, once in each orderPeriod.
type order struct {
	Action action        `json:"action"`
	Until  time.Duration `json:"until"`           // on guard.Clock
	Grace  time.Duration `json:"grace,omitempty"` // of a stop
}

// report is a guest's only message after its Identity: no process of its application runs, or will under these orders.
type report struct {
	Action action `json:"action"` // pause or stop
}

// peer is one end of a connection, which carries a JSON object in each line.
type peer struct {
	conn  net.Conn
	lines *bufio.Scanner
}

func newPeer(conn net.Conn) peer {
	lines := bufio.NewScanner(conn)
	lines.Buffer(nil, maxLine)
	return peer{conn, lines}
}

func (p peer) send(message any) error {
	_ = p.conn.SetWriteDeadline(time.Now().Add(answerLimit))
	return json.NewEncoder(p.conn).Encode(message)
}

// receive waits for up to limit, or for ever if that is 0.
func (p peer) receive(message any, limit time.Duration) error {
	var deadline time.Time
	if limit > 0 {
		deadline = time.Now().Add(limit)
	}
	_ = p.conn.SetReadDeadline(deadline)
	if !p.lines.Scan() {
		return fmt.Errorf("read from the other holdfast process: %w", net.ErrClosed)
	}
	return json.Unmarshal(p.lines.Bytes(), message)
}

// Answer is the holder's end of a connection. It returns when the guest has left.
// guests is nil unless the holder is the primary. Of welcome, the caller fills in the holder's health.
func Answer(conn net.Conn, holder Identity, welcome Welcome, guests *Guests) {
	p := newPeer(conn)
	var guest Identity
	if p.receive(&guest, answerLimit) != nil {
		return
	}
	welcome.Refused, welcome.Network, welcome.Clock = holder.refusal(guest), holder.Network, guard.Clock()
	var v *visit
	if welcome.Refused == "" {
		v = guests.admit()
	}
	welcome.Orders = v != nil
	_ = p.send(welcome) // the orders notice a failure
	if v != nil {
		guests.serve(p, v)
	}
}
