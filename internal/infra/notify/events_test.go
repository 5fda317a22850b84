package notify

import (
	"context"
	"io"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
)

func TestKeptEventSurvivesRestarts(t *testing.T) {
	loss := Fault{Key: "failover/2", Kind: "failover", Severity: alarm.Critical, Text: "commits are missing", Event: true}
	planned := Fault{Key: "failover/4", Kind: "failover", Severity: alarm.Info, Event: true}
	webhook, command := releasedSettings.Receivers()[0], releasedSettings.Receivers()[1]
	for name, c := range map[string]struct {
		ranFor    time.Duration
		told, due []Receiver
	}{
		"before an observation":   {0, nil, []Receiver{webhook, command}},
		"both receivers are down": {time.Minute, nil, []Receiver{webhook, command}},
		"one receiver is down":    {time.Minute, []Receiver{webhook}, []Receiver{command}},
		"told":                    {Interval, []Receiver{webhook, command}, nil},
		"given up":                {retryFor + time.Minute, nil, nil},
	} {
		t.Run(name, func(t *testing.T) {
			file, now := filepath.Join(t.TempDir(), "notifications.json"), time.Now()
			n := releasedNotifier(file, func(string) {})
			observe := func() {
				now = now.Add(Interval)
				n.tracker.observe(now, Observation{Faults: n.sightEvents()}, releasedSettings.Receivers())
			}
			n.Tell(loss, true)
			n.Tell(planned, false)
			for range c.ranFor / Interval {
				observe()
				for _, to := range c.told {
					n.tracker.delivered(to, n.tracker.due(to), now, n.Host)
				}
			}
			for range 2 {
				n.write()
				n = releasedNotifier(file, func(string) {})
			}
			observe()
			for _, to := range releasedSettings.Receivers() {
				var want []Fault
				if slices.Contains(c.due, to) {
					want = []Fault{loss}
				}
				if got := n.tracker.due(to); !slices.EqualFunc(got, want, func(n Notice, f Fault) bool { return n.Fault == f }) {
					t.Errorf("%s gets %+v, want %+v", to.Channel, got, want)
				}
			}
		})
	}
}

// keeping returns a notifier with a kept event, whose webhook calls answer with the number of each request.
func keeping(t *testing.T, answer func(request int64) (status int)) (*Notifier, *atomic.Int64) {
	var requests atomic.Int64
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body)
		w.WriteHeader(answer(requests.Add(1)))
	}))
	t.Cleanup(server.Close)
	n := releasedNotifier(filepath.Join(t.TempDir(), "notifications.json"), func(string) {})
	n.Configure(Settings{Webhook: server.URL})
	n.Tell(Fault{Key: "failover/2", Kind: "failover", Severity: alarm.Critical, Event: true}, true)
	return n, &requests
}

func TestStopTellsAKeptEventOnce(t *testing.T) {
	for _, underWay := range []bool{false, true} {
		ctx, stop := context.WithCancel(t.Context())
		n, requests := keeping(t, func(int64) int { stop(); return http.StatusOK })
		if underWay {
			n.step(ctx, time.Now(), Observation{})
			<-ctx.Done()
		}
		stop()
		n.Flush(ctx)
		if left := New(n.Options, n.settings).untold(); requests.Load() != 1 || len(left) > 0 {
			t.Errorf("under way %v: %d requests, and the next process would send %v", underWay, requests.Load(), left)
		}
	}
}

func TestStopDoesNotAwaitAReceiverThatHasFailed(t *testing.T) {
	n, _ := keeping(t, func(request int64) int {
		if request > 1 {
			<-t.Context().Done()
		}
		return http.StatusBadGateway
	})
	n.Flush(t.Context())
	n = New(n.Options, n.settings)
	n.Flush(t.Context())
	if failures := n.Report().Failures; len(failures) != 1 || failures[0].Attempts != 1 || len(n.untold()) != 1 {
		t.Errorf("failures %+v and untold %v, want one finished attempt and the event", failures, n.untold())
	}
}
