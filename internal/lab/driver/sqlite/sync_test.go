package sqlite

import (
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/lab/driver"
	"github.com/holdfast-db/holdfast/internal/lab/history"
)

func TestSyncOutcomes(t *testing.T) {
	const hang, disconnect = 1, 2
	var answer atomic.Int64
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method != http.MethodPost || r.Header.Get("Authorization") != "Bearer test-token" {
			t.Errorf("got %s with %v", r.Method, r.Header)
		}
		switch status := int(answer.Load()); status {
		case hang:
			<-r.Context().Done()
		case disconnect:
			panic(http.ErrAbortHandler)
		default:
			w.WriteHeader(status)
		}
	}))
	defer server.Close()
	file := create(t)
	d, err := Engine().New(&driver.Config{Targets: []string{file}, Table: table, Password: "test-token", Options: map[string]string{SyncURL: server.URL + "/sync"}})
	must(t, err)
	c, err := d.Dial(t.Context(), file)
	must(t, err)
	defer c.Close()
	answer.Store(http.StatusConflict)
	if c.Probe(t.Context()) == nil {
		t.Error("a standby passes the probe")
	}
	answer.Store(http.StatusOK)
	must(t, c.Probe(t.Context()))

	for status, want := range map[int64]driver.Result{
		http.StatusOK:                 {Outcome: history.Acked, Usable: true},
		http.StatusAccepted:           {Outcome: history.Unknown, Code: "sync-202"},
		http.StatusConflict:           {Outcome: history.Unknown, Code: "sync-409"},
		http.StatusServiceUnavailable: {Outcome: history.Unknown, Code: "sync-503", Usable: true},
		hang:                          {Outcome: history.Unknown, Code: "timeout", Usable: true},
		disconnect:                    {Outcome: history.Unknown, Code: "closed"},
	} {
		answer.Store(status)
		timeout := time.Minute
		if status == hang {
			timeout = 50 * time.Millisecond
		}
		if got := c.Write(&driver.Row{ID: uint64(status), Payload: []byte{1}}, timeout); got != want {
			t.Errorf("answer %d: got %+v, want %+v", status, got, want)
		}
		if found, err := c.Read(uint64(status), 0); err != nil || !found {
			t.Errorf("answer %d: the row is not committed: %v", status, err)
		}
	}
}

func TestSyncURLIsChecked(t *testing.T) {
	for _, url := range []string{"127.0.0.1:7481", "/sync", "ftp://127.0.0.1/sync"} {
		if _, err := Engine().New(&driver.Config{Targets: []string{"/lab.db"}, Options: map[string]string{SyncURL: url}}); err == nil {
			t.Errorf("%q is accepted", url)
		}
	}
}
