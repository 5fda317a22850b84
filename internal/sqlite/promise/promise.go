// Package promise is the signed request by which a primary asks a standby not to take over.
package promise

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
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/failover"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
)

const (
	Route          = "/v1/promise"
	sizeLimit      = 4 << 10
	requestPurpose = "holdfast sqlite promise request 1"
	replyPurpose   = "holdfast sqlite promise 1"
	declinePurpose = "holdfast sqlite takeover 1"
)

// Request asks one host for a promise. The token itself never crosses the network.
type Request struct {
	Member string `json:"member"`
	Epoch  uint64 `json:"epoch"`
	Nonce  string `json:"nonce"`
	MAC    []byte `json:"mac"`
}

// sign authenticates the request, or the promise that answers it.
func (r Request) sign(purpose, token string) []byte {
	mac := hmac.New(sha256.New, []byte(token))
	fmt.Fprintf(mac, "%s %q %d %q", purpose, r.Member, r.Epoch, r.Nonce)
	return mac.Sum(nil)
}

// peerTransport uses no proxy, and follows no redirect.
var peerTransport = &http.Transport{IdleConnTimeout: time.Minute}

// Transport delivers a request to the host at address, and returns its answer.
type Transport func(ctx context.Context, address string, request []byte) ([]byte, error)

// Post is the transport over HTTP.
func Post(ctx context.Context, address string, body []byte) ([]byte, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://"+address+Route, bytes.NewReader(body))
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
	return io.ReadAll(io.LimitReader(resp.Body, sizeLimit))
}

// Ask returns Promised or TakingOver, or an error.
func Ask(ctx context.Context, send Transport, token string, to replica.Report, epoch uint64) (failover.Answer, error) {
	r := Request{Member: to.Member(), Epoch: epoch, Nonce: rand.Text()}
	r.MAC = r.sign(requestPurpose, token)
	body, err := json.Marshal(r)
	if err != nil {
		return failover.Refused, err
	}
	switch answer, err := send(ctx, to.Address, body); {
	case err != nil:
		return failover.Refused, err
	case hmac.Equal(answer, r.sign(declinePurpose, token)):
		return failover.TakingOver, nil
	case hmac.Equal(answer, r.sign(replyPurpose, token)):
		return failover.Promised, nil
	}
	return failover.Refused, errors.New("its answer has a wrong signature")
}

// Reply returns the signed promise or notice of a takeover, or the status of a refusal.
// It calls decide only for an authentic request to member.
func Reply(body []byte, token, member string, decide func(epoch uint64) failover.Answer) (promise []byte, status int) {
	var r Request
	switch {
	case json.Unmarshal(body, &r) != nil:
		return nil, http.StatusBadRequest
	case !hmac.Equal(r.MAC, r.sign(requestPurpose, token)):
		return nil, http.StatusUnauthorized
	case r.Member != member:
		return nil, http.StatusConflict
	}
	switch decide(r.Epoch) {
	case failover.Promised:
		return r.sign(replyPurpose, token), http.StatusOK
	case failover.TakingOver:
		return r.sign(declinePurpose, token), http.StatusOK
	default:
		return nil, http.StatusConflict
	}
}

// Handler serves Route.
func Handler(answer func(body []byte) (promise []byte, status int)) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(io.LimitReader(r.Body, sizeLimit))
		promise, status := answer(body)
		w.Header().Set("Content-Type", "application/octet-stream")
		w.WriteHeader(status)
		_, _ = w.Write(promise)
	}
}
