package promise

import (
	"encoding/json"
	"net/http"
	"testing"

	"github.com/holdfast-db/holdfast/internal/sqlite/failover"
)

func FuzzPromiseRequest(f *testing.F) {
	want := map[string]int{}
	for _, c := range []struct {
		member, purpose, token string
		status                 int
	}{
		{"b@b:1", requestPurpose, "secret", http.StatusOK}, {"b@b:1", requestPurpose, "wrong", http.StatusUnauthorized},
		{"b@b:1", replyPurpose, "secret", http.StatusUnauthorized}, {"c@b:1", requestPurpose, "secret", http.StatusConflict},
	} {
		r := Request{Member: c.member, Epoch: 1, Nonce: "n"}
		r.MAC = r.sign(c.purpose, c.token)
		body, _ := json.Marshal(r)
		want[string(body)] = c.status
		f.Add(body)
	}
	f.Fuzz(func(t *testing.T, body []byte) {
		promise, status := Reply(body, "secret", "b@b:1", func(uint64) failover.Answer { return failover.Promised })
		if expected, known := want[string(body)]; known && status != expected || (status == http.StatusOK) != (promise != nil) {
			t.Errorf("status %d with the promise %x", status, promise)
		}
	})
}
