// Package rqlite is the lab's client of rqlite's HTTP API. It is tested against
// the replies in rqlite's manual, and has not been run against rqlited.
package rqlite

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"

	"github.com/holdfast-db/holdfast/internal/lab/driver"
)

const maxReply = 64 << 20

// Codes of a driver.Error. Any other HTTP status is "http-NNN".
const (
	CodeSQL       = "sql"       // the statement failed
	codeRequest   = "request"   // the request failed, although its status is 200
	codeMalformed = "malformed" // the reply is not as documented
	codeNotLeader = "http-301"
)

// Level is a read consistency level.
type Level string

// The levels, weakest first. Only the leader answers above None.
const (
	None         Level = "none"
	Weak         Level = "weak"
	Linearizable Level = "linearizable"
	Strong       Level = "strong"
)

// Node is the API of one server. Requests are never forwarded, redirected or repeated.
type Node struct {
	Addr, User, Password string
	Transport            *http.Transport
}

// NewNode returns a Node that connects through dial.
func NewNode(addr, user, password string, dial func(ctx context.Context, network, addr string) (net.Conn, error)) Node {
	return Node{addr, user, password, &http.Transport{DialContext: dial, DisableCompression: true}}
}

type reply struct {
	Results []struct {
		Error        string     `json:"error"`
		RowsAffected int        `json:"rows_affected"`
		Values       [][]uint64 `json:"values"`
	} `json:"results"`
	Error    string `json:"error"`
	Sequence int64  `json:"sequence_number"`
}

// Quote quotes an SQL identifier.
func Quote(identifier string) string { return `"` + strings.ReplaceAll(identifier, `"`, `""`) + `"` }

// Execute runs statements on the leader, as one transaction.
func (n Node) Execute(ctx context.Context, statements ...string) error {
	_, err := post(ctx, n, "/db/execute?redirect&transaction", len(statements), statements)
	return err
}

// Flush waits until the node has applied the writes in its queue. statement must have no effect.
func (n Node) Flush(ctx context.Context, statement string) error {
	_, err := post(ctx, n, "/db/execute?queue&wait", 0, []string{statement})
	return err
}

// Query returns the rows of a query that selects one non-negative integer.
func (n Node) Query(ctx context.Context, level Level, query string) ([]uint64, error) {
	r, err := post(ctx, n, "/db/query?redirect&level="+string(level), 1, []string{query})
	if err != nil {
		return nil, err
	}
	var values []uint64
	for _, row := range r.Results[0].Values {
		values = append(values, row...)
	}
	return values, nil
}

// CaughtUp returns nil once the node has a leader and has received that leader's commits.
func (n Node) CaughtUp(ctx context.Context) error {
	_, err := n.call(ctx, http.MethodGet, "/readyz?sync&timeout=1s", nil)
	return err
}

// post sends statements, each a string or an array of SQL and parameters, and expects that many results.
func post[Statement string | []any](ctx context.Context, n Node, route string, results int, statements []Statement) (reply, error) {
	body, err := json.Marshal(statements)
	if err == nil {
		body, err = n.call(ctx, http.MethodPost, route, body)
	}
	if err != nil {
		return reply{}, err
	}
	return parseReply(body, results)
}

// parseReply finds the errors that rqlite reports with status 200.
func parseReply(body []byte, results int) (r reply, err error) {
	err = json.Unmarshal(body, &r)
	if r.Error != "" {
		return r, &driver.Error{Code: codeRequest, Message: r.Error}
	}
	for _, result := range r.Results {
		if result.Error != "" {
			return r, &driver.Error{Code: CodeSQL, Message: result.Error}
		}
	}
	if err != nil || len(r.Results) != results {
		return r, &driver.Error{Code: codeMalformed, Message: fmt.Sprintf("unexpected reply from rqlite: %.200q", body)}
	}
	return r, nil
}

func (n Node) call(ctx context.Context, method, route string, body []byte) ([]byte, error) {
	req, err := http.NewRequestWithContext(ctx, method, "http://"+n.Addr+route, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	req.SetBasicAuth(n.User, n.Password)
	req.Header.Set("Content-Type", "application/json")
	resp, err := n.Transport.RoundTrip(req) // an http.Client would follow a 301 with a GET
	if err != nil {
		return nil, err
	}
	defer func() { _ = resp.Body.Close() }()
	body, err = io.ReadAll(io.LimitReader(resp.Body, maxReply+1))
	if status := resp.StatusCode; status != http.StatusOK {
		return nil, &driver.Error{
			Code: fmt.Sprint("http-", status), Message: fmt.Sprintf("%s %.200q", resp.Status, bytes.TrimSpace(body)),
			ReadOnly: status == http.StatusMovedPermanently || status == http.StatusServiceUnavailable,
		}
	}
	if len(body) > maxReply {
		return nil, errors.New("the reply from rqlite is larger than 64 MB: shorten the load")
	}
	return body, err
}
