package node

import (
	"context"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/measure/diagnose"
	"github.com/holdfast-db/holdfast/internal/measure/history"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/backup"
	"github.com/holdfast-db/holdfast/internal/node/instance"
	"github.com/holdfast-db/holdfast/internal/node/instance/diskspace"
	"github.com/holdfast-db/holdfast/internal/node/observe"
	"github.com/holdfast-db/holdfast/internal/node/process"
	"github.com/holdfast-db/holdfast/internal/node/transport"
)

// historyLink connects the history to the cluster.
type historyLink struct {
	*process.Process
	obs    *observe.Observations
	client *transport.Client
	store  *history.Store
}

const (
	// historyTimeout bounds the wait for one member's answer.
	historyTimeout = 5 * time.Second
	// historyCloseTimeout bounds the wait for the last write, because the disk may hang.
	historyCloseTimeout = time.Second
)

func newHistoryLink(p *process.Process, obs *observe.Observations, client *transport.Client) *historyLink {
	limit := func() int64 {
		if _, size, err := diskspace.Stat(p.Config.State); err == nil {
			return min(size/50, history.MaxBytes)
		}
		return history.MaxBytes
	}
	return &historyLink{p, obs, client, &history.Store{Dir: filepath.Join(p.Config.State, "history"), Limit: limit}}
}

// record runs until ctx ends.
func (h *historyLink) record(ctx context.Context, inst *instance.Instance, local func() api.Local) {
	s := history.Service{Member: string(h.Self), Store: h.store, Log: h.Log,
		Recorder: &diagnose.Recorder{Connect: inst.ConnectTo, Serving: h.serving, Overloaded: inst.Overloaded},
		Events:   func(span history.Span) []history.Event { return eventsIn(local(), span) }}
	done := make(chan struct{})
	go func() {
		defer close(done)
		s.Run(ctx)
	}()
	<-ctx.Done()
	select {
	case <-done:
	case <-time.After(historyCloseTimeout):
	}
}

func (h *historyLink) serving() bool {
	v := h.obs.Latest()
	return v.Postgres.Running && !v.Postgres.Foreign && (v.Open || v.Postgres.Upstream != "")
}

// eventsIn returns what a member's report says about a span that has just ended.
func eventsIn(l api.Local, span history.Span) (events []history.Event) {
	within := func(t time.Time) bool { return t.After(span.From) && !t.After(span.To) }
	for _, f := range l.Failovers {
		if f.To != l.Node || !within(f.Opened) || f.From == "" {
			continue
		}
		e := history.Event{Kind: history.Failover, Span: history.Span{From: f.Opened, To: f.Opened}, Text: fmt.Sprintf("from %s to %s", f.From, f.To)}
		if f.From == f.To {
			e.Text = "that ended on the same member"
		}
		if f.Planned {
			e.Kind = history.Switchover
		}
		events = append(events, e)
	}
	if l.Crash != nil && within(l.Crash.At) {
		events = append(events, history.Event{Kind: history.Crash, Span: history.Span{From: l.Crash.At, To: l.Crash.At}, Text: l.Crash.Text})
	}
	if backsUp := l.Archive.Job != nil && l.Archive.Job.Op == backup.OpBackup; l.Open && (backsUp || within(l.Archive.LastBackup)) {
		events = append(events, history.Event{Kind: history.Backup, Span: span})
	}
	for _, kind := range slices.Sorted(maps.Keys(l.Alarms)) {
		if kind.Definition().Severity != alarm.Info {
			events = append(events, history.Event{Kind: history.Alarm, Span: span, Name: string(kind)})
		}
	}
	return events
}

func (h *historyLink) serve(_ context.Context, _ cluster.Identity, q history.Request) (history.Period, error) {
	return h.store.Read(q)
}

// serveAdmin merges the histories of the members that answer.
func (h *historyLink) serveAdmin(ctx context.Context, q history.Request) history.Period {
	ctx, cancel := context.WithTimeout(ctx, historyTimeout)
	defer cancel()
	members := slices.DeleteFunc(slices.Clone(h.Roster.Current().Hosts), func(m cluster.Host) bool { return m.Witness })
	answers := make([]history.Period, len(members))
	var asking sync.WaitGroup
	for i, m := range members {
		asking.Go(func() {
			var err error
			if m.Name == h.Self {
				answers[i], err = h.store.Read(q)
			} else {
				err = h.client.Post(ctx, m.Name, history.Path, q, &answers[i])
			}
			if err != nil {
				answers[i] = history.Period{Missing: []string{fmt.Sprintf("%s (%s)", m.Name, api.ShortError(err))}}
			}
		})
	}
	asking.Wait()
	p := history.Merge(q, answers...)
	p.Age(time.Now())
	return p
}
