package status

import (
	"context"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/infra/notify"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/faults"
	"github.com/holdfast-db/holdfast/internal/node/process"
)

// scrapeValid is how long one request for /metrics shows that somebody is watching.
const scrapeValid = 10 * time.Minute

// testTimeout bounds `holdfast notify test`.
const testTimeout = 30 * time.Second

// Notifications connect the notifier to the cluster.
type Notifications struct {
	proc     *process.Process
	status   *Reporter
	notifier *notify.Notifier

	scrapedAt atomic.Int64
	wasOpen   atomic.Bool
}

func newNotifications(p *process.Process, status *Reporter) *Notifications {
	n := &Notifications{proc: p, status: status}
	n.notifier = notify.New(notify.Options{Subject: p.Config.Cluster, Host: p.Config.Node, File: filepath.Join(p.Config.State, "notifications.json"),
		Observe: n.observe, OnFailure: func(text string) { p.Alarms.Set(alarm.NotifyFailing, text) }, Log: p.Log}, p.Config.Notify)
	return n
}

// Run sends notifications until ctx ends.
func (n *Notifications) Run(ctx context.Context) { n.notifier.Run(ctx) }

// Configure applies the notify section of node.yaml.
func (n *Notifications) Configure(s notify.Settings) { n.notifier.Configure(s) }

func (n *Notifications) observe(ctx context.Context) notify.Observation {
	s, answers := n.status.assemble(ctx, Request{Routine: true})
	n.wasOpen.CompareAndSwap(false, s.Open)
	return faults.Observe(s, answers, faults.Past{Since: n.notifier.Since(), WasOpen: n.wasOpen.Load()}, time.Now())
}

func (n *Notifications) describe(l *api.Local) {
	l.Notify, l.Scraped = new(n.notifier.Report()), time.Since(time.Unix(n.scrapedAt.Load(), 0)) < scrapeValid
}

// ServePeerTest sends a test message from this member.
func (n *Notifications) ServePeerTest(ctx context.Context, _ cluster.Identity, _ struct{}) []notify.Result {
	if results := n.notifier.Test(ctx); len(results) > 0 {
		return results
	}
	return []notify.Result{{Host: n.proc.Config.Node, Skipped: "its node.yaml had no notify section at the last start or `holdfast config reload`"}}
}

// ServeTest has every member send a test, because any of them may be the last one left.
func (n *Notifications) ServeTest(ctx context.Context, _ struct{}) []notify.Result {
	ctx, cancel := context.WithTimeout(ctx, testTimeout)
	defer cancel()
	hosts := n.proc.Roster.Current().Hosts
	results := make([][]notify.Result, len(hosts))
	var all sync.WaitGroup
	for i, h := range hosts {
		all.Go(func() {
			time.Sleep(time.Duration(i) * time.Second) // chat services accept one message a second
			if h.Name == n.proc.Self {
				results[i] = n.ServePeerTest(ctx, cluster.Identity{}, struct{}{})
			} else if err := n.status.client.Post(ctx, h.Name, api.PathNotifyTest, struct{}{}, &results[i]); err != nil {
				results[i] = []notify.Result{{Host: string(h.Name), Error: "the agent is unreachable or needs an upgrade (" + api.ShortError(err) + ")"}}
			}
		})
	}
	all.Wait()
	return slices.Concat(results...)
}
