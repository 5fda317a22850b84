package sqlite

import (
	"bytes"
	"context"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/failover"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
)

const (
	promiseRoute   = "/v1/promise"
	promiseLimit   = 4 << 10
	requestPurpose = "holdfast sqlite promise request 1"
	replyPurpose   = "holdfast sqlite promise 1"
	declinePurpose = "holdfast sqlite takeover 1"
)

// promiseRequest asks one host for a promise. The token itself never crosses the network.
type promiseRequest struct {
	Member string `json:"member"`
	Epoch  uint64 `json:"epoch"`
	Nonce  string `json:"nonce"`
	MAC    []byte `json:"mac"`
}

// sign authenticates the request, or the promise that answers it.
func (r promiseRequest) sign(purpose, token string) []byte {
	mac := hmac.New(sha256.New, []byte(token))
	fmt.Fprintf(mac, "%s %q %d %q", purpose, r.Member, r.Epoch, r.Nonce)
	return mac.Sum(nil)
}

// answerPromise returns the signed promise or notice of a takeover, or the status of a refusal.
func (n *node) answerPromise(body []byte) (promise []byte, status int) {
	var r promiseRequest
	switch {
	case json.Unmarshal(body, &r) != nil:
		return nil, http.StatusBadRequest
	case !hmac.Equal(r.MAC, r.sign(requestPurpose, n.Token)):
		return nil, http.StatusUnauthorized
	case r.Member != n.identity().Member():
		return nil, http.StatusConflict
	}
	n.asked.Store(int64(n.clock()))
	switch n.observer.Promise(r.Epoch, n.fit.Load()) {
	case failover.Promised:
		return r.sign(replyPurpose, n.Token), http.StatusOK
	case failover.TakingOver:
		return r.sign(declinePurpose, n.Token), http.StatusOK
	default:
		return nil, http.StatusConflict
	}
}

// hearsPrimary reports whether a primary keeps asking for promises, which shows that it runs.
func (n *node) hearsPrimary() bool {
	asked := failover.Instant(n.asked.Load())
	return asked > 0 && n.clock()-asked < n.FenceAfter/2
}

func (n *node) servePromise(w http.ResponseWriter, r *http.Request) {
	body, _ := io.ReadAll(io.LimitReader(r.Body, promiseLimit))
	promise, status := n.answerPromise(body)
	w.Header().Set("Content-Type", "application/octet-stream")
	w.WriteHeader(status)
	_, _ = w.Write(promise)
}

// peerTransport uses no proxy, and follows no redirect.
var peerTransport = &http.Transport{IdleConnTimeout: time.Minute}

func postToPeer(ctx context.Context, address string, body []byte) ([]byte, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://"+address+promiseRoute, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	resp, err := peerTransport.RoundTrip(req)
	if err != nil {
		return nil, err
	}
	defer func() { _ = resp.Body.Close() }()
	if resp.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("it answers %d %s", resp.StatusCode, http.StatusText(resp.StatusCode))
	}
	return io.ReadAll(io.LimitReader(resp.Body, promiseLimit))
}

func (m *monitor) askPromise(ctx context.Context, host replica.Report, asked failover.Instant) error {
	ctx, cancel := context.WithTimeout(ctx, m.p.keeper.Lease/2)
	defer cancel()
	r := promiseRequest{Member: host.Member(), Epoch: m.epoch.Number, Nonce: rand.Text()}
	r.MAC = r.sign(requestPurpose, m.p.Token)
	body, err := json.Marshal(r)
	if err != nil {
		return err
	}
	promise, err := m.p.askPeer(ctx, host.Address, body)
	if err != nil {
		return err
	}
	if hmac.Equal(promise, r.sign(declinePurpose, m.p.Token)) {
		m.p.keeper.Declined(r.Member, asked)
		return errors.New("it reaches the bucket while this host does not, and is about to take over")
	}
	if !hmac.Equal(promise, r.sign(replyPurpose, m.p.Token)) {
		return errors.New("its answer has a wrong signature")
	}
	m.p.keeper.Promised(r.Member, asked)
	return nil
}

// gatherPromises asks every host that has reported an address, and keeps the roster up to date.
// It does not wait for the log, which may be a file on a busy disk.
func (m *monitor) gatherPromises(ctx context.Context) {
	period := failover.RenewalPeriod(m.p.keeper.Lease) / 2
	var jobs sync.WaitGroup
	defer jobs.Wait()
	jobs.Go(func() {
		every(ctx, period, func() {
			request, cancel := m.connected(ctx)
			defer cancel()
			var reachable bool // otherwise the roster must stay as it is, for a host that returns
			if m.update(func() { reachable = m.beatErr == nil && m.claimErr == nil }); reachable && m.p.keeper.UpdateRoster(request) {
				go m.p.Log.Info("hosts that promise", "hosts", m.p.keeper.Roster())
				m.beatNow.send()
			}
		})
	})
	failing := map[string]bool{} // guarded by m.mu
	every(ctx, period, func() {
		asked := m.p.clock()
		for _, host := range m.p.hosts.sightings(time.Now()) {
			if host.Address == "" {
				continue
			}
			jobs.Go(func() {
				err := m.askPromise(ctx, host.Report, asked)
				if err != nil && host.Role == replica.RoleStopped {
					m.p.keeper.Forget(host.Member())
				}
				var known bool
				m.update(func() {
					known = failing[host.Node]
					failing[host.Node] = err != nil && (host.Fresh || known)
				})
				if err != nil && host.Fresh && !known && ctx.Err() == nil {
					go m.p.Log.Warn("no promise", "host", host.Host, "address", host.Address, "error", err)
				}
			})
		}
	})
}
