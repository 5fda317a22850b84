// Package protocol has the messages between a proxy and an agent. It is all that the two share.
//
// A proxy connects to an agent's port, sends Connection and starts TLS. Both sides then send one JSON
// object per line: the proxy a Hello and then Reports, the agent Updates. Each message is a whole
// state, so the newest one is enough. Unknown fields are ignored.
package protocol

import (
	"bufio"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"io"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
)

const (
	// Connection is the first byte of a proxy's connection.
	Connection = 'p'
	// Version is raised for changes that an older peer must not ignore.
	Version = 1
	// Heartbeat is the longest time between two messages of either side.
	Heartbeat = 400 * time.Millisecond
	// Timeout is the silence after which either side closes the connection.
	Timeout = 3 * time.Second

	// MaxReport and MaxUpdate bound one line, in bytes.
	MaxReport = 16 << 10
	MaxUpdate = 16 << 20
)

// Hello opens a connection. A proxy with a member's certificate sends no token.
type Hello struct {
	Protocol int    `json:"protocol"`
	Token    string `json:"token,omitempty"`
	Report   Report `json:"report"`
	// List asks for one update with the proxies that use the same credential. The sender is no proxy.
	List bool `json:"list,omitempty"`
}

// Report is what a proxy says about itself.
type Report struct {
	ID           string  `json:"id"` // of the process
	Host         string  `json:"host"`
	Version      string  `json:"version"`
	Listen       string  `json:"listen"`
	ReadListen   string  `json:"read_listen,omitempty"`
	DirectListen string  `json:"direct_listen,omitempty"`
	Pooler       *Pooler `json:"pooler,omitempty"`

	Agents []string `json:"agents,omitempty"` // as its proxy.yaml listed them at its start
	// These describe the credential for its next connection. A proxy with a member's certificate sends none.
	TokenID string   `json:"token_id,omitempty"`
	Trusts  []string `json:"trusts,omitempty"` // the pki.Generation of each CA

	Epoch    uint64 `json:"epoch"`
	Primary  string `json:"primary,omitempty"`
	Problem  string `json:"problem,omitempty"` // why new connections do not reach the primary now
	Blocked  bool   `json:"blocked,omitempty"` // its last connection to the primary's Postgres failed
	Sessions int    `json:"sessions"`          // connections to Postgres
	Waiting  int    `json:"waiting"`           // connections that are held, and pooled clients in the queue

	Refusals     []string     `json:"refusals,omitempty"`     // why pooled logins failed in the last minute
	Disconnected []Disconnect `json:"disconnected,omitempty"` // the latest requests that are complete

	Drained uint64 `json:"drained,omitempty"` // the Update.Drain that is complete
	Leaving bool   `json:"leaving,omitempty"` // the last report of a proxy that shuts down
}

// BuiltInPooler is the Pooler.Version of every proxy.
const BuiltInPooler = "built-in"

// Pooler describes a proxy's pool.
type Pooler struct {
	Version            string `json:"version"`
	PreparedStatements bool   `json:"prepared_statements"`   // named prepared statements work
	Isolated           bool   `json:"isolated,omitempty"`    // each client keeps its own session state
	Disconnects        bool   `json:"disconnects,omitempty"` // always true; scripts see it in `holdfast status --json`

	ChannelBinding bool `json:"channel_binding,omitempty"` // logins can use SCRAM-SHA-256-PLUS
}

// Disconnect asks a proxy to end a role's pooled clients. In a report it says how many there were.
type Disconnect struct {
	ID      string `json:"id"`
	Role    string `json:"role,omitempty"`
	Clients int    `json:"clients,omitempty"`
}

// Term orders cluster states. A recovery from one survivor raises Generation.
type Term struct {
	Generation uint64 `json:"generation"`
	Epoch      uint64 `json:"epoch"`
}

// After reports whether t supersedes old.
func (t Term) After(old Term) bool {
	return t.Generation > old.Generation || t.Generation == old.Generation && t.Epoch > old.Epoch
}

// Update is an agent's view of the cluster.
type Update struct {
	Protocol int                `json:"protocol"`
	Refusal  *Refusal           `json:"refusal,omitempty"` // the agent closes the connection next
	Term     Term               `json:"term"`              // zero until the agent has read the cluster state
	Primary  string             `json:"primary,omitempty"` // empty during an election
	Members  cluster.Membership `json:"members"`
	Resolved map[string]string  `json:"resolved,omitempty"` // where to dial a member's address, if DNS may be outdated

	// TrustsLocal says that this member's pg_hba.conf admits its own host without a password.
	TrustsLocal bool `json:"trusts_local,omitempty"`
	// Rejects is the proxy's address, if this member's pg_hba.conf admits nobody from it.
	Rejects string `json:"rejects,omitempty"`
	// Full says that this member has no free connection for an ordinary role.
	Full bool `json:"full,omitempty"`
	// Transactions has the client addresses of the long transactions on this standby, while its replay is behind.
	Transactions []string `json:"transactions,omitempty"`
	// Pools counts the connected proxies that pool, which share max_connections.
	Pools int `json:"pools,omitempty"`
	// Disconnect is repeated until the proxy has reported it.
	Disconnect *Disconnect `json:"disconnect,omitempty"`
	// Proxies answers Hello.List.
	Proxies []Proxy `json:"proxies,omitempty"`

	// Only the primary sends the rest.
	Open        bool              `json:"open,omitempty"`         // it accepts writes
	WritesFail  string            `json:"writes_fail,omitempty"`  // why clients cannot write although it is open
	Drain       uint64            `json:"drain,omitempty"`        // not 0 before and during a planned stop
	ReplayLag   map[string]int64  `json:"replay_lag,omitempty"`   // bytes, by standby; absent if unknown
	Replayed    map[string]uint64 `json:"replayed,omitempty"`     // LSN, by standby
	Streaming   []string          `json:"streaming,omitempty"`    // standbys that can take new sessions
	ServerRoots []byte            `json:"server_roots,omitempty"` // PEM; verifies the primary's Postgres
	Logins      *Logins           `json:"logins,omitempty"`       // for a pooler, when they change
}

// Refusal says why an agent does not serve a proxy.
type Refusal struct {
	Text  string `json:"text"`
	Final bool   `json:"final,omitempty"` // a Raft majority confirmed that the credential is invalid
}

// Logins maps each role that may use a pooler to its SCRAM verifier.
type Logins struct {
	Verifiers map[string]string `json:"verifiers"`
	NoLogin   map[string]string `json:"no_login,omitempty"` // verifiers of roles that Postgres refuses after the password
	Excluded  map[string]string `json:"excluded,omitempty"` // why other roles have none

	// LoginOf maps second logins to their roles. The agent needs it for credentials that name roles.
	LoginOf map[string]string `json:"-"`
}

// Proxy is one proxy in a cluster's status.
type Proxy struct {
	Name      string    `json:"name"`      // of its credential, or of the member whose certificate it uses
	Connected bool      `json:"connected"` // the agent hears from it
	LastSeen  time.Time `json:"last_seen"`
	Report
}

// Label names a proxy in messages. Several can share a credential.
func (p Proxy) Label() string { return p.Name + " (" + p.Host + ", " + p.Listen + ")" }

// HashToken returns the form in which the cluster state holds a token. Tokens are random, so
// they need no salt.
func HashToken(token string) string {
	sum := sha256.Sum256([]byte(token))
	return hex.EncodeToString(sum[:])
}

// TokenID tells tokens apart without revealing them.
func TokenID(token string) string { return HashToken(token)[:8] }

// Lines splits a connection into messages of at most limit bytes.
func Lines(r io.Reader, limit int) *bufio.Scanner {
	lines := bufio.NewScanner(r)
	lines.Buffer(nil, limit)
	return lines
}

// Read decodes the next line.
func Read[T Hello | Report | Update](lines *bufio.Scanner) (message T, err error) {
	if !lines.Scan() {
		if err = lines.Err(); err == nil {
			err = io.EOF
		}
		return message, err
	}
	err = json.Unmarshal(lines.Bytes(), &message)
	return message, err
}
