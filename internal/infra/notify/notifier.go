package notify

import (
	"context"
	"encoding/json"
	"errors"
	"io/fs"
	"log/slog"
	"maps"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/sys/atomicfile"
	"github.com/holdfast-db/holdfast/internal/sys/mutation"
	"github.com/holdfast-db/holdfast/internal/sys/pulse"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// Options connect a Notifier to its host.
type Options struct {
	Subject, Host string // names the cluster or database, and this host
	File          string // keeps what was told across restarts; optional
	Observe       func(context.Context) Observation
	// OnFailure receives the text of an alarm about failed deliveries, or "". It must not block.
	OnFailure func(string)
	Log       *slog.Logger
}

// Status is one host's notifications, as `status --json` shows them.
type Status struct {
	Receivers []Receiver `json:"receivers,omitempty"`
	Failures  []Failure  `json:"failures,omitempty"`
	// PingWithheld says why the uptime service is not being called.
	PingWithheld string `json:"ping_withheld,omitempty"`
	Dropped      int    `json:"dropped,omitempty"` // faults that were given up since the start
}

// Failure is a receiver to which the last delivery failed.
type Failure struct {
	Receiver
	Since    time.Time `json:"since"`
	Attempts int       `json:"attempts"`
	Error    string    `json:"error"`

	retryAt time.Time
}

// Serious is false for a ping that failed once or twice, since another follows soon.
func (f Failure) Serious() bool { return f.Channel != ByPing || f.Attempts > 2 }

// Notifier watches for faults and tells them. Its methods are safe for concurrent use, and
// only Test waits for a receiver.
type Notifier struct {
	Options
	configured, changed chan struct{}
	saving              sync.Mutex

	mu       sync.Mutex
	settings Settings
	since    time.Time
	tracker  *tracker
	failures map[Receiver]Failure
	sending  map[Receiver]bool
	dropped  int
	events   []event
}

const fileFormat = 1

// saved is the content of Options.File.
type saved struct {
	Format   int       `json:"format"`
	At       time.Time `json:"at"`
	Told     []Record  `json:"told"`
	Failures []Failure `json:"failures"`
	Since    time.Time `json:"since,omitzero"` // see Notifier.Since

	Receivers []Receiver `json:"receivers,omitempty"`
	Untold    []Fault    `json:"untold,omitempty"` // see Notifier.Tell
}

// New returns a notifier that has not started. Without its file, it may repeat a message.
func New(o Options, s Settings) *Notifier {
	n := &Notifier{Options: o, tracker: newTracker(0), failures: map[Receiver]Failure{}, sending: map[Receiver]bool{},
		configured: make(chan struct{}, 1), changed: make(chan struct{}, 1)}
	var x saved
	text, err := os.ReadFile(o.File)
	if err == nil {
		err = json.Unmarshal(text, &x)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		o.Log.Warn("cannot read which notifications were sent", "error", err)
	}
	if err == nil && x.Format == fileFormat {
		n.tracker.merge(time.Now().Add(-max(time.Since(x.At), 0)), x.Told)
		for _, f := range x.Failures {
			n.failures[f.Receiver] = f
		}
		for _, f := range x.Untold {
			n.Tell(f, true)
		}
		n.tracker.learned = false
		n.tracker.inherit(x.Receivers, s.Receivers())
		n.settings, n.since = s, x.Since // it was notifying before this start
	}
	n.Configure(s)
	return n
}

// Configure replaces the settings. A new receiver is told of the faults that last.
func (n *Notifier) Configure(s Settings) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if s.Enabled() && !n.settings.Enabled() {
		n.since = time.Now()
		wait.Signal(n.changed)
	}
	n.tracker.inherit(n.settings.Receivers(), s.Receivers())
	n.settings, n.tracker.repeat = s, s.repeat()
	maps.DeleteFunc(n.failures, func(to Receiver, _ Failure) bool { return !slices.Contains(s.Receivers(), to) })
	maps.DeleteFunc(n.tracker.dueSince, func(k recordKey, _ time.Time) bool { return !slices.Contains(s.Receivers(), k.to) })
	n.reportFailures()
	wait.Signal(n.configured)
}

// Since returns when notifications were turned on, also before a restart. It is zero if an earlier release did that.
func (n *Notifier) Since() time.Time {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.since
}

// Report returns what the other hosts and status need. It does no I/O.
func (n *Notifier) Report() Report {
	n.mu.Lock()
	defer n.mu.Unlock()
	r := Report{Status: Status{Receivers: n.settings.Receivers(), Dropped: n.dropped}}
	if len(r.Receivers) == 0 {
		return r
	}
	if n.settings.Ping != "" {
		r.PingWithheld = n.tracker.seen.Unhealthy
	}
	if time.Since(n.tracker.now) < 4*Interval {
		r.Active, r.Pending = n.tracker.active(), n.tracker.pending()
	}
	r.Failures, r.Told = n.sortedFailures(), n.tracker.records(time.Now())
	return r
}

func (n *Notifier) sortedFailures() (all []Failure) {
	for _, to := range n.settings.Receivers() {
		if f, ok := n.failures[to]; ok {
			all = append(all, f)
		}
	}
	return all
}

// reportFailures needs n.mu.
func (n *Notifier) reportFailures() {
	text := ""
	for _, f := range n.sortedFailures() {
		if f.Serious() {
			text += "cannot deliver to notify." + string(f.Channel) + ": " + f.Error + "; "
		}
	}
	if text != "" {
		text += "fix that, then run `holdfast notify test`"
	}
	n.OnFailure(text)
}

// Run works until ctx ends. It does nothing while nobody is to be told.
func (n *Notifier) Run(ctx context.Context) {
	go n.save(ctx) // the disk may hang
	for ctx.Err() == nil {
		if len(n.Report().Receivers) == 0 {
			select {
			case <-n.configured:
			case <-ctx.Done():
			}
		} else if pulse.Sleep(ctx, Interval) {
			if o := n.Observe(ctx); ctx.Err() == nil { // a host that stops hears from nobody
				n.step(ctx, time.Now(), o)
			}
		}
	}
}

func (n *Notifier) step(ctx context.Context, now time.Time, o Observation) {
	n.mu.Lock()
	defer n.mu.Unlock()
	s := n.settings
	o.Faults = slices.Concat(o.Faults, n.sightEvents())
	if mutation.PlannedWorkWarns.Active() {
		for i := range o.Faults {
			o.Faults[i].Severity = alarm.Warning
		}
	}
	if dropped := n.tracker.observe(now, o, s.Receivers()); dropped > 0 {
		n.dropped += dropped
		n.Log.Warn("gave up notifications that could not be delivered", "count", dropped)
	}
	if n.tracker.learned { // or after a restart, this host would repeat what another has told
		n.tracker.learned = false
		wait.Signal(n.changed)
	}
	for _, to := range s.Receivers() {
		notices := n.tracker.due(to)
		if len(notices) == 0 || n.sending[to] || now.Before(n.failures[to].retryAt) {
			continue
		}
		n.deliver(ctx, now, to, notices)
	}
}

// deliver starts one attempt. It needs n.mu.
func (n *Notifier) deliver(ctx context.Context, now time.Time, to Receiver, notices []Notice) {
	if len(n.untoldTo(to)) > 0 { // otherwise Flush would send it a second time
		ctx = context.WithoutCancel(ctx)
	}
	s := n.settings
	n.sending[to] = true
	go func() {
		if mutation.MessagesAreSentTwice.Active() {
			_, _ = s.send(ctx, to.Channel, message{n.Subject, n.Host, notices})
		}
		sent, err := s.send(ctx, to.Channel, message{n.Subject, n.Host, notices})
		n.mu.Lock()
		defer n.mu.Unlock()
		delete(n.sending, to)
		n.tracker.delivered(to, notices[:sent], now, n.Host)
		if ctx.Err() == nil {
			n.recordOutcome(to, err)
		}
	}()
}

// recordOutcome needs n.mu.
func (n *Notifier) recordOutcome(to Receiver, err error) {
	f, failed := n.failures[to]
	if to.Channel != ByPing || failed != (err != nil) {
		wait.Signal(n.changed)
	}
	delete(n.failures, to)
	if err != nil {
		if !failed {
			f = Failure{Receiver: to, Since: time.Now()}
			n.Log.Warn("cannot deliver a notification", "channel", to.Channel, "error", err)
		}
		busy, _ := errors.AsType[busyError](err)
		f.Attempts, f.Error = f.Attempts+1, err.Error()
		f.retryAt = n.tracker.retryAt(to, f.Attempts, time.Now().Add(busy.wait))
		n.failures[to] = f
	}
	n.reportFailures()
}

func (n *Notifier) save(ctx context.Context) {
	for n.File != "" {
		select {
		case <-ctx.Done():
			return
		case <-n.changed:
			n.write()
		}
	}
}

func (n *Notifier) write() {
	n.saving.Lock()
	defer n.saving.Unlock()
	untold, r := n.untold(), n.Report()
	text, _ := json.Marshal(saved{fileFormat, time.Now(), r.Told, r.Failures, n.Since(), r.Receivers, untold}) // plain fields cannot fail
	if err := atomicfile.Write(n.File, text, 0o600); err != nil {
		n.Log.Warn("cannot save which notifications were sent", "error", err)
	}
}

// Result is the outcome of a test of one channel.
type Result struct {
	Host    string  `json:"host"`
	Channel Channel `json:"channel,omitempty"`
	Error   string  `json:"error,omitempty"`
	Skipped string  `json:"skipped,omitempty"` // why nothing was sent
}

// Test sends a message to every receiver. It calls the uptime service only if all is well.
func (n *Notifier) Test(ctx context.Context) []Result {
	n.mu.Lock()
	s := n.settings
	n.mu.Unlock()
	m := message{n.Subject, n.Host, []Notice{{State: Happened, Since: time.Now(), Fault: Fault{Key: "test", Kind: "test", Node: n.Host, Severity: alarm.Info,
		Text: "Somebody ran `holdfast notify test`. Alarms from this host will arrive here.", Meaning: "This message says nothing about it.", Action: "None."}}}}
	results := make([]Result, len(s.Receivers()))
	var all sync.WaitGroup
	for i, to := range s.Receivers() {
		all.Go(func() {
			r := &results[i]
			r.Host, r.Channel = n.Host, to.Channel
			if to.Channel == ByPing {
				r.Skipped = n.Observe(ctx).Unhealthy
				if r.Skipped != "" {
					return
				}
			}
			_, err := s.send(ctx, to.Channel, m)
			if err != nil {
				r.Error = err.Error()
			}
			n.mu.Lock()
			defer n.mu.Unlock()
			if ctx.Err() == nil {
				n.recordOutcome(to, err)
			}
		})
	}
	all.Wait()
	return results
}
