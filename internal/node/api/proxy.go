package api

import (
	"bufio"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
)

// A proxy connects to an agent's port, sends ProxyConnection and starts TLS. Both sides then send
// one JSON object per line: the proxy a ProxyHello and then ProxyReports, the agent ProxyUpdates.
// Each message is a whole state, so the newest one is enough. Unknown fields are ignored.
const (
	// ProxyConnection is the first byte of such a connection.
	ProxyConnection = 'p'
	// ProxyProtocol is raised for changes that an older peer must not ignore.
	ProxyProtocol = 1
	// ProxyHeartbeat is the longest time between two messages of either side.
	ProxyHeartbeat = 400 * time.Millisecond
	// ProxyTimeout is the silence after which either side closes the connection.
	ProxyTimeout = 3 * time.Second

	// MaxProxyReport and MaxProxyUpdate bound one line, in bytes.
	MaxProxyReport = 16 << 10
	MaxProxyUpdate = 16 << 20
)

// ProxyHello opens a connection. A proxy with a member's certificate sends no token.
type ProxyHello struct {
	Protocol int         `json:"protocol"`
	Token    string      `json:"token,omitempty"`
	Report   ProxyReport `json:"report"`
	// List asks for one update with the proxies that use the same credential. The sender is no proxy.
	List bool `json:"list,omitempty"`
}

// ProxyReport is what a proxy says about itself.
type ProxyReport struct {
	ID           string  `json:"id"` // of the process
	Host         string  `json:"host"`
	Version      string  `json:"version"`
	Listen       string  `json:"listen"`
	ReadListen   string  `json:"read_listen,omitempty"`
	DirectListen string  `json:"direct_listen,omitempty"`
	Pooler       *Pooler `json:"pooler,omitempty"`

	Agents []string `json:"agents,omitempty"` // as its proxy.yaml listed them at its start; earlier releases send none

	Epoch    uint64 `json:"epoch"`
	Primary  string `json:"primary,omitempty"`
	Problem  string `json:"problem,omitempty"` // why new connections do not reach the primary now
	Blocked  bool   `json:"blocked,omitempty"` // its last connection to the primary's Postgres failed
	Sessions int    `json:"sessions"`          // connections to Postgres
	Waiting  int    `json:"waiting"`           // connections that are held, and pooled clients in the queue

	Refusals     []string          `json:"refusals,omitempty"`     // why pooled logins failed in the last minute
	Disconnected []ProxyDisconnect `json:"disconnected,omitempty"` // the latest requests that are complete

	Drained uint64 `json:"drained,omitempty"` // the ProxyUpdate.Drain that is complete
	Leaving bool   `json:"leaving,omitempty"` // the last report of a proxy that shuts down
}

// BuiltInPooler is the Pooler.Version of a proxy that runs no PgBouncer, as those up to 0.4 do.
const BuiltInPooler = "built-in"

// Pooler describes a proxy's pool.
type Pooler struct {
	Version            string `json:"version"`
	PreparedStatements bool   `json:"prepared_statements"`   // named prepared statements work
	Isolated           bool   `json:"isolated,omitempty"`    // each client keeps its own session state
	Disconnects        bool   `json:"disconnects,omitempty"` // the proxy obeys ProxyUpdate.Disconnect

	ChannelBinding bool `json:"channel_binding,omitempty"` // logins can use SCRAM-SHA-256-PLUS
}

// ProxyDisconnect asks a proxy to end a role's pooled clients. In a report it says how many there were.
type ProxyDisconnect struct {
	ID      string `json:"id"`
	Role    string `json:"role,omitempty"`
	Clients int    `json:"clients,omitempty"`
}

// ProxyTerm orders cluster states. A recovery from one survivor raises Generation.
type ProxyTerm struct {
	Generation uint64 `json:"generation"`
	Epoch      uint64 `json:"epoch"`
}

// After reports whether t supersedes old.
func (t ProxyTerm) After(old ProxyTerm) bool {
	return t.Generation > old.Generation || t.Generation == old.Generation && t.Epoch > old.Epoch
}

// ProxyUpdate is an agent's view of the cluster.
type ProxyUpdate struct {
	Protocol int                `json:"protocol"`
	Refusal  *ProxyRefusal      `json:"refusal,omitempty"` // the agent closes the connection next
	Term     ProxyTerm          `json:"term"`              // zero until the agent has read the cluster state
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
	// Pools counts the connected proxies that pool, which share max_connections. Earlier releases send none.
	Pools int `json:"pools,omitempty"`
	// Disconnect is repeated until the proxy has reported it.
	Disconnect *ProxyDisconnect `json:"disconnect,omitempty"`
	// Proxies answers ProxyHello.List.
	Proxies []Proxy `json:"proxies,omitempty"`

	// Only the primary sends the rest.
	Open        bool              `json:"open,omitempty"`         // it accepts writes
	WritesFail  string            `json:"writes_fail,omitempty"`  // why clients cannot write although it is open
	Drain       uint64            `json:"drain,omitempty"`        // not 0 before and during a planned stop
	ReplayLag   map[string]int64  `json:"replay_lag,omitempty"`   // bytes, by standby; absent if unknown
	Replayed    map[string]uint64 `json:"replayed,omitempty"`     // LSN, by standby; earlier releases send none
	Streaming   []string          `json:"streaming,omitempty"`    // standbys that can take new sessions
	ServerRoots []byte            `json:"server_roots,omitempty"` // PEM; verifies the primary's Postgres
	Logins      *ProxyLogins      `json:"logins,omitempty"`       // for a pooler, when they change
}

// ProxyRefusal says why an agent does not serve a proxy.
type ProxyRefusal struct {
	Text  string `json:"text"`
	Final bool   `json:"final,omitempty"` // a Raft majority confirmed that the credential is invalid
}

// ProxyLogins maps each role that may use a pooler to its SCRAM verifier.
type ProxyLogins struct {
	Verifiers map[string]string `json:"verifiers"`
	NoLogin   map[string]string `json:"no_login,omitempty"` // verifiers of roles that Postgres refuses after the password
	Excluded  map[string]string `json:"excluded,omitempty"` // why other roles have none
}

// Proxy is one proxy in a cluster's status.
type Proxy struct {
	Name      string    `json:"name"`      // of its credential, or of the member whose certificate it uses
	Connected bool      `json:"connected"` // the agent hears from it
	LastSeen  time.Time `json:"last_seen"`
	ProxyReport
}

// Label names a proxy in messages. Several can share a credential.
func (p Proxy) Label() string { return p.Name + " (" + p.Host + ", " + p.Listen + ")" }

// PathProxies takes a ProxyRequest on the admin socket.
const PathProxies = "/proxies"

// ProxyRequest issues or revokes a credential. An empty request only lists them.
type ProxyRequest struct {
	Issue  *cluster.ProxyCredential `json:"issue,omitempty"`
	Revoke string                   `json:"revoke,omitempty"`
}

// ProxyReply has the credentials after a ProxyRequest, and what a proxy needs besides its token.
type ProxyReply struct {
	Reply
	Credentials []ProxyCredential `json:"credentials"`
	Cluster     string            `json:"cluster"`
	Agents      []string          `json:"agents"`
	CA          string            `json:"ca"`
}

// PathDisconnect takes a DisconnectRequest on the admin socket.
const PathDisconnect = "/proxies/disconnect"

// DisconnectRequest ends a role's sessions on all proxies and members.
type DisconnectRequest struct {
	Role string `json:"role"`
}

// DisconnectReply is the outcome of a DisconnectRequest.
type DisconnectReply struct {
	Role        string   `json:"role"`
	KnownRole   bool     `json:"known_role"`
	Pooled      int      `json:"pooled"`      // clients of pooled ports
	Sessions    int      `json:"sessions"`    // in Postgres
	Unconfirmed []string `json:"unconfirmed"` // where the role may still be connected, and why
}

// ProxyCredential is a cluster.ProxyCredential without the token's hash.
type ProxyCredential struct {
	Name  string   `json:"name"`
	Roles []string `json:"roles,omitempty"`
}

// describeProxies lists each proxy by its newest report to any member.
func (s *Status) describeProxies(answers []*Local) {
	for _, l := range answers {
		if l == nil {
			continue
		}
		for _, p := range l.Proxies {
			i := slices.IndexFunc(s.Proxies, func(q Proxy) bool { return q.ID == p.ID || q.Label() == p.Label() && (!q.Connected || !p.Connected) })
			if i < 0 {
				s.Proxies = append(s.Proxies, p)
			} else if old := s.Proxies[i]; p.Connected && !old.Connected || p.Connected == old.Connected && p.LastSeen.After(old.LastSeen) {
				s.Proxies[i] = p
			}
		}
	}
	slices.SortStableFunc(s.Proxies, func(a, b Proxy) int { return strings.Compare(a.Label(), b.Label()) })
}

// HashProxyToken returns the form in which the cluster state holds a token. Tokens are random, so
// they need no salt.
func HashProxyToken(token string) string {
	sum := sha256.Sum256([]byte(token))
	return hex.EncodeToString(sum[:])
}

// ProxyLines splits a connection into messages of at most limit bytes.
func ProxyLines(r io.Reader, limit int) *bufio.Scanner {
	lines := bufio.NewScanner(r)
	lines.Buffer(nil, limit)
	return lines
}

// ReadProxyMessage decodes the next line.
func ReadProxyMessage[T ProxyHello | ProxyReport | ProxyUpdate](lines *bufio.Scanner) (message T, err error) {
	if !lines.Scan() {
		if err = lines.Err(); err == nil {
			err = io.EOF
		}
		return message, err
	}
	err = json.Unmarshal(lines.Bytes(), &message)
	return message, err
}
