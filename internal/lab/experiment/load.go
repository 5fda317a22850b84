package experiment

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"path"
	"path/filepath"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/lab/collector"
	"github.com/holdfast-db/holdfast/internal/lab/driver"
	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/lab/setup"
)

const (
	// LedgerTable is the table that drivers write to.
	LedgerTable = "holdfast_ledger"

	// OutsideIDs is the first id of the main driver, and BesideIDs that of a second one on the primary's host.
	OutsideIDs = 1
	BesideIDs  = 1 << 30

	// StallThreshold is how long the lab may get no CPU before its timings are discarded.
	StallThreshold = time.Second

	// idGap separates a restarted driver's ids from those that its predecessor may have taken.
	idGap = 100_000

	besideName  = "beside"
	besideReads = 0.5 // it has few turns while its writes hang

	liveEvery      = 250 * time.Millisecond
	firstAckWithin = time.Minute
	stopDeadline   = time.Minute

	// collectorTimeout is long because a frozen host hears nothing. Drivers end with the lab anyway.
	collectorTimeout = 5 * time.Minute

	sigkill, sigterm = 9, 15
)

// Load is the main driver, perhaps a second one beside the primary, and their collector.
type Load struct {
	Collector *collector.Collector
	Stalled   time.Duration // the longest that the lab got no CPU; valid after Stop

	env          Env
	ledger       setup.Ledger
	token        string
	endpoint     setup.Endpoint // of main
	main, beside *client
	clients      []*client // in the order of Collector.Drivers

	faults  bool // an embedded driver may lose power, so it confirms its intents
	stopped bool
	quit    context.CancelFunc
	idle    chan struct{}
}

// client is one driver process.
type client struct {
	base     uint64
	before   int // writes attempted by earlier drivers
	proc     place.Process
	said     bytes.Buffer // its stderr; read after it has ended
	embedded bool
	resident bool // it runs in the setup's application, which the setup may stop at any time
	retired  bool // it is expected to end, perhaps without a word
}

// exited is closed when a driver ends that should be running.
func (c *client) exited() <-chan struct{} {
	if c == nil || c.mayEnd() {
		return nil
	}
	return c.proc.Done()
}

func (c *client) mayEnd() bool { return c.retired || c.resident }

// stoppedBySetup reports whether the driver has ended with the setup's application.
func (c *client) stoppedBySetup() bool {
	select {
	case <-c.proc.Done():
		return c.resident
	default:
		return false
	}
}

// StartLoad creates the ledger, starts the main driver and, unless beside is nil, a second
// one on that host. It returns after the first acknowledgement of each.
func StartLoad(ctx context.Context, env Env, beside place.Host) (*Load, error) {
	return startLoad(ctx, env, beside, true)
}

func startLoad(ctx context.Context, env Env, beside place.Host, faults bool) (_ *Load, err error) {
	if t, ok := env.System.(setup.Tunable); ok {
		t.Tune(env.Params.Tuning())
	}
	l := &Load{env: env, faults: faults, token: rand.Text(), idle: make(chan struct{})}
	if l.ledger, err = As[setup.Ledger](env); err != nil {
		return nil, err
	}
	if err := l.ledger.Prepare(ctx, LedgerTable); err != nil {
		return nil, err
	}
	began := time.Now()
	if err := l.listen(ctx, beside); err != nil {
		return nil, err
	}
	live, quit := context.WithCancel(ctx)
	l.quit = quit
	go l.show(live)
	defer func() {
		if err != nil {
			err = errors.Join(err, l.Stop(ctx))
		}
	}()
	if err := l.startMain(ctx, OutsideIDs); err != nil {
		return nil, err
	}
	if beside != nil {
		if l.beside, err = l.startDriver(ctx, beside, besideConfig(l.config(*cmp.Or(l.endpoint.Direct, &l.endpoint)), beside, besideSocket(beside))); err != nil {
			return nil, err
		}
	}
	first, cancel := env.Within(ctx, firstAckWithin)
	defer cancel()
	for _, c := range l.clients {
		if err := l.Collector.WaitAckSentBy(first, c.base, began); err != nil {
			return nil, fmt.Errorf("start the load: %w", errors.Join(err, context.Cause(first)))
		}
	}
	return l, nil
}

// Beside reports whether a second driver runs on the primary's host.
func (l *Load) Beside() bool { return l.beside != nil }

// PrimaryDown tells the load that an embedded driver has gone down with its database.
func (l *Load) PrimaryDown() { l.main.retired = l.main.embedded }

// Resume replaces the main driver if it went down or the setup's endpoint has changed.
func (l *Load) Resume(ctx context.Context) error {
	old, now := l.main, l.ledger.Endpoint()
	if old.stoppedBySetup() {
		old.retired = true
	}
	if !old.retired {
		if now.Host == l.endpoint.Host && slices.Equal(now.Targets, l.endpoint.Targets) {
			return nil
		}
		old.retired = true
		_ = old.proc.Signal(sigterm) // it may have ended with its host
	}
	return l.startMain(ctx, old.base+uint64((l.attempts()-old.before)/idGap+2)*idGap)
}

func (l *Load) attempts() int {
	v := l.Collector.Live()
	return v.Acked + v.Refused + v.Unknown + v.InFlight
}

func (l *Load) startMain(ctx context.Context, base uint64) (err error) {
	l.endpoint = l.ledger.Endpoint()
	cfg, h := l.config(l.endpoint), l.env.Client
	cfg.IDBase = base
	if l.endpoint.Host != nil {
		h, cfg.ConfirmIntents = l.endpoint.Host, l.faults
	}
	l.main, err = l.startDriver(ctx, h, cfg)
	return err
}

func besideSocket(h place.Host) string { return path.Join(h.RunDir(), "holdfast-collector") }

// listen starts the collector. The driver beside the primary reports by a socket of its host's, which no partition
// reaches.
func (l *Load) listen(ctx context.Context, beside place.Host) error {
	env := l.env
	ln, err := env.Client.Listen(ctx, "tcp", net.JoinHostPort(env.Client.Addr(), "0"))
	if err != nil {
		return fmt.Errorf("listen for the driver: %w", err)
	}
	all := []net.Listener{ln}
	if beside != nil {
		more, err := beside.Listen(ctx, "unix", besideSocket(beside))
		if err != nil {
			return errors.Join(fmt.Errorf("listen for the driver on the primary's host: %w", err), ln.Close())
		}
		all = append(all, more)
	}
	both := join(all...)
	l.Collector, err = collector.New(both, l.token, filepath.Join(env.Dir, HistoryFile(env.Key)), collector.Options{})
	if err != nil {
		return errors.Join(err, both.Close())
	}
	return nil
}

func (l *Load) config(e setup.Endpoint) driver.Config {
	spec := l.env.Spec
	ms := func(d time.Duration) int64 { return l.env.Timeout(d).Milliseconds() }
	return driver.Config{
		Engine: e.Driver, Options: e.Options, Targets: e.Targets,
		User: e.Login.User, Password: e.Login.Password, Database: e.Login.Database, Table: LedgerTable,
		Writers: spec.Writers, Rate: spec.Rate, PayloadBytes: spec.Payload, ReadShare: spec.Reads, Seed: l.env.Seed,
		Collector: l.Collector.Addr().String(), Token: l.token, CollectorTimeoutMs: ms(collectorTimeout),
		ConnectTimeoutMs: ms(driver.ConnectTimeout), ProbeTimeoutMs: ms(driver.ConnectTimeout), WriteTimeoutMs: l.writeTimeout().Milliseconds(),
	}
}

// writeTimeout is not scaled behind a proxy. Only the timeout ends a write to a dead primary
// there, so it is a lower bound of the downtime.
func (l *Load) writeTimeout() time.Duration {
	if l.endpoint.Proxied {
		return driver.WriteTimeout
	}
	return l.env.Timeout(driver.WriteTimeout)
}

// besideConfig is that of a driver which knows only the server on its own host.
func besideConfig(c driver.Config, h place.Host, socket string) driver.Config {
	var own []string
	for _, t := range c.Targets {
		host, _, _ := net.SplitHostPort(t)
		if host == h.Addr() || path.IsAbs(t) { // an embedded database is a file on h
			own = append(own, t)
		}
	}
	c.Name, c.Targets, c.Collector, c.IDBase = besideName, own, socket, BesideIDs
	c.ConfirmIntents = true
	c.Writers, c.Rate = max(1, c.Writers/2), c.Rate/2
	if c.ReadShare > 0 {
		c.ReadShare = besideReads
	}
	return c
}

// startDriver returns when the driver has reached the collector.
func (l *Load) startDriver(ctx context.Context, h place.Host, cfg driver.Config) (*client, error) {
	in, err := json.Marshal(cfg)
	if err != nil {
		return nil, err
	}
	c := &client{base: cfg.IDBase, before: l.attempts(), embedded: l.endpoint.Host != nil, resident: l.endpoint.Application != ""}
	if c.resident {
		c.proc, err = startResident(ctx, h, l.endpoint.Application, in)
	} else {
		c.proc, err = h.Start(ctx, place.Cmd{
			Path: "holdfast", Args: []string{"lab-driver"}, Stdin: bytes.NewReader(in), Stderr: &c.said, Stdout: &c.said,
		})
	}
	if err != nil {
		return nil, fmt.Errorf("start the driver on %s: %w", h.Name(), err)
	}
	l.clients = append(l.clients, c)
	ctx, cancel := l.env.Within(ctx, firstAckWithin)
	defer cancel()
	connected, n := make(chan error, 1), len(l.clients)
	go func() { connected <- l.Collector.WaitDrivers(ctx, n) }()
	select {
	case err = <-connected:
	case <-c.proc.Done():
		err = c.error()
	}
	if err != nil {
		c.retired = true
		_ = c.proc.Signal(sigkill) // it may have exited
		return c, fmt.Errorf("start the driver on %s: %w", h.Name(), err)
	}
	return c, nil
}

// show keeps the progress line alive.
func (l *Load) show(ctx context.Context) {
	defer close(l.idle)
	t := time.NewTicker(liveEvery)
	defer t.Stop()
	last := time.Now()
	for {
		select {
		case <-ctx.Done():
			return
		case <-t.C:
			now := time.Now()
			if gap := now.Sub(last) - liveEvery; gap > StallThreshold {
				l.env.Trace("the lab stalled for %s", gap.Round(time.Millisecond))
				l.Stalled = max(l.Stalled, gap)
			}
			last = now
			v := l.Collector.Live()
			text := fmt.Sprintf("%d acknowledged, %d/s", v.Acked, v.LastSecond)
			if v.SinceLastAck > time.Second {
				text += fmt.Sprintf(", none for %.1f s", v.SinceLastAck.Seconds())
			}
			l.env.Live(text)
		}
	}
}

// Run lets the load go on for d; it fails early when a driver ends.
func (l *Load) Run(ctx context.Context, d time.Duration) error {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-t.C:
		return l.Collector.Err()
	case <-ctx.Done():
		return context.Cause(ctx)
	case <-l.main.exited():
		return fmt.Errorf("the driver exited during the load: %w", l.main.error())
	case <-l.beside.exited():
		return fmt.Errorf("the second driver exited during the load: %w", l.beside.error())
	}
}

// WaitAck waits until a write of the main driver that was sent after t is acked.
func (l *Load) WaitAck(ctx context.Context, t time.Time) error {
	return l.Collector.WaitAckSentBy(ctx, l.main.base, t)
}

// error is why an ended driver ended.
func (c *client) error() error {
	err := c.proc.Wait()
	if said := LastLines(c.said.String(), 3); said != "" {
		return fmt.Errorf("%w: %s", errors.Join(err, errors.New("output")), said)
	}
	if err == nil {
		return errors.New("no output")
	}
	return err
}

// Stop ends the drivers and closes the history. An error means that the
// evidence is incomplete.
func (l *Load) Stop(ctx context.Context) error {
	if l.stopped {
		return nil
	}
	l.stopped = true
	l.quit()
	<-l.idle
	ctx, cancel := l.env.Within(context.WithoutCancel(ctx), stopDeadline)
	defer cancel()
	if h := l.endpoint.Host; h != nil && l.main != nil && !setup.Powered(h) {
		l.PrimaryDown() // the cut was interrupted before it was recorded
	}
	for _, c := range l.clients {
		if c.retired && c.embedded {
			l.Collector.Disconnect(c.base)
		}
	}
	err := l.Collector.Stop(ctx)
	for i, d := range l.Collector.Drivers() {
		if d.State != collector.Finished && !l.clients[i].mayEnd() {
			err = errors.Join(err, fmt.Errorf("the driver did not finish its writes: %s", d.Why))
		}
	}
	for _, c := range l.clients {
		if c.mayEnd() {
			continue
		}
		select {
		case <-c.proc.Done():
		case <-ctx.Done():
			err = errors.Join(err, errors.New("the driver did not exit"), c.proc.Signal(sigkill))
		}
		if werr := c.proc.Wait(); werr != nil && err == nil {
			err = fmt.Errorf("the driver failed: %w", c.error())
		}
	}
	return err
}

// Reads adds up what the drivers read.
func (l *Load) Reads(into map[string]float64) {
	var r collector.Reads
	for _, d := range l.Collector.Drivers() {
		r.Fresh, r.Failed = r.Fresh+d.Reads.Fresh, r.Failed+d.Reads.Failed
		if d.Reads.Stale == 0 {
			continue
		}
		if r.Stale == 0 || d.Reads.FirstStale < r.FirstStale {
			r.FirstStale = d.Reads.FirstStale
		}
		r.LastStale = max(r.LastStale, d.Reads.LastStale)
		r.Stale += d.Reads.Stale
	}
	into["reads"] = float64(r.Fresh + r.Stale + r.Failed)
	into["reads_stale"], into["reads_failed"] = float64(r.Stale), float64(r.Failed)
	if r.Stale > 0 {
		into["stale_ms"] = float64((r.LastStale - r.FirstStale).Microseconds()) / 1000
	}
}
