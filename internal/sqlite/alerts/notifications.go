// Package alerts turns a host's health into notifications, and keeps the hosts from all sending the same one.
package alerts

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/infra/notify"
	"github.com/holdfast-db/holdfast/internal/sqlite/failover"
	"github.com/holdfast-db/holdfast/internal/sqlite/health"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sqlite/routine"
	"github.com/holdfast-db/holdfast/internal/sqlite/statedir"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

const (
	ledgerFile = "notifications.json"

	ledgerPoll  = 500 * time.Millisecond
	idleRead    = 4 * time.Second // of the other hosts' records
	activeRead  = 2 * time.Second // while this host sees a fault
	idleListing = time.Minute
	sameDamage  = time.Minute         // the databases of a directory find it one by one
	ExitDelay   = 4 * notify.Interval // the longest that a process waits for a message to be sent
)

// Source is what notifications read of their host.
type Source struct {
	Replica *replica.Replica
	Dir     *statedir.Dir
	Log     *slog.Logger
	MaxLag  time.Duration

	Health       func() health.Health
	Joined       func() bool // the bucket holds this host's database
	HearsPrimary func() bool // the primary has just been heard on the link
	HeardPrimary func() bool // it has done so at some time
}

// Notifications connect the notifier to a host, and share its ledger with the others through the
// bucket. They only read the host's health, so no receiver can delay its work. nil means no --notify.
type Notifications struct {
	Source
	pings    bool // it has an uptime service
	notifier *notify.Notifier
	started  time.Time
	failure  atomic.Pointer[string] // the text of the alarm, or ""

	mu            sync.Mutex
	others        map[string]heardPeer
	contact       time.Time // when the bucket last answered
	role          string    // with its epoch
	roleSince     time.Time
	writableSince time.Time
	outageAt      time.Time // when this host last knew of a bucket outage
	handoverAt    time.Time // when this host last became the primary as planned
	damageAt      time.Time
	interruptedAt time.Time // when an interruption was last told
}

// heardPeer is a record, and when it was written by this host's clock.
type heardPeer struct {
	replica.Notifier
	written time.Time
}

// New returns nil if the settings name no receiver.
func New(settings notify.Settings, n Source) *Notifications {
	if !settings.Enabled() {
		return nil
	}
	now := time.Now()
	s := &Notifications{Source: n, pings: settings.Ping != "", started: now, contact: now, roleSince: now}
	_, location, _ := strings.Cut(n.Replica.URL(), "://")
	parts := strings.Split(strings.Trim(location, "/"), "/")
	s.notifier = notify.New(notify.Options{
		Subject: strings.Join(parts[max(len(parts)-2, 0):], "/"), Host: n.Dir.Owner.Host, File: n.Dir.Path(ledgerFile),
		Observe: s.observe, OnFailure: func(text string) { s.failure.Store(&text) }, Log: n.Log,
	}, settings)
	return s
}

func (s *Notifications) update(change func()) {
	if s != nil {
		s.mu.Lock()
		defer s.mu.Unlock()
		change()
	}
}

func (s *Notifications) Run(ctx context.Context) {
	if s == nil {
		return
	}
	var jobs sync.WaitGroup
	jobs.Go(func() { s.notifier.Run(ctx) })
	jobs.Go(func() { s.publish(ctx) })
	jobs.Go(func() { s.readOthers(ctx) })
	jobs.Go(func() { routine.Every(ctx, ledgerPoll, func() { s.situation() }) })
	jobs.Wait()
}

func (s *Notifications) Promoted(p failover.Promotion) {
	s.update(func() {
		change := primaryChange(p, s.Dir.Owner.Host)
		s.notifier.Tell(change, !p.Lossless)
		if change.Planned != "" {
			s.handoverAt = time.Now()
		}
	})
}

func (s *Notifications) FoundStrayWrite(kept string) {
	s.update(func() {
		s.notifier.Tell(strayWrite(s.Dir.Owner.Host, s.Dir.Owner.Node, kept, time.Now()), true)
	})
}

// FoundSuccessor tells that this lone host ran on while another one had replaced it.
func (s *Notifications) FoundSuccessor(e *replica.Epoch) {
	s.update(func() { s.notifier.Tell(overlap(s.Dir.Owner.Host, e), true) })
}

// AdoptedReplacement tells that an epoch begins with a database that the application has put in place.
func (s *Notifications) AdoptedReplacement(epoch uint64, wayBack string) {
	s.update(func() { s.notifier.Tell(replacement(s.Dir.Owner.Host, epoch, wayBack), true) })
}

// RefusedReplacement tells of a file that has taken the place of a database, and does not become the newest state.
func (s *Notifications) RefusedReplacement(path string, cause error) {
	s.update(func() { s.notifier.Tell(refusedReplacement(s.Dir.Owner.Host, path, cause, time.Now()), true) })
}

// FoundOwnFile tells of a file beside the databases that only this host has.
func (s *Notifications) FoundOwnFile(path string) {
	s.update(func() {
		s.notifier.Tell(ownFile(s.Dir.Owner.Host, s.Dir.Owner.Node, path, time.Now()), true)
	})
}

func (s *Notifications) FoundDamage(cause error) {
	s.update(func() {
		if now := time.Now(); now.Sub(s.damageAt) >= sameDamage {
			s.damageAt = now
			s.notifier.Tell(replicaDamage(s.Dir.Owner.Host, now, cause), true)
		}
	})
}

// FoundDisagreement tells that this standby cannot trust its commit log.
func (s *Notifications) FoundDisagreement(cause error) {
	s.update(func() { s.notifier.Tell(disagreement(s.Dir.Owner.Host, s.Dir.Owner.Node, time.Now(), cause), true) })
}

// Interrupted tells of an interruption. Of the brief pauses that a flaky bucket causes, it tells one in crashLoopRepeat.
func (s *Notifications) Interrupted(i Interruption) {
	s.update(func() {
		if i.Resumed && time.Since(s.interruptedAt) < crashLoopRepeat {
			return
		}
		s.interruptedAt = time.Now()
		s.notifier.Tell(interruption(s.Dir.Owner.Host, i), true)
	})
}

// HasTold reports whether this host has told of an alarm, and not yet of its end.
func (s *Notifications) HasTold(kind alarm.Kind) bool {
	return s != nil && slices.ContainsFunc(s.notifier.Report().Told, func(r notify.Record) bool { return r.Firing && r.Fault.Kind == kind })
}

// FoundDamageAtStart tells only once, because a host that is refused tries again.
func (s *Notifications) FoundDamageAtStart(cause error) {
	var first bool
	s.update(func() { first = s.damageAt.IsZero() })
	if first {
		s.FoundDamage(cause)
	}
}

// TellCrashLoop delays the end of the process until somebody has told of its application's crash loop.
// An application that exits at once would otherwise leave no time for that.
func (s *Notifications) TellCrashLoop(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, ExitDelay)
	defer cancel()
	_ = wait.Until(ctx, ledgerPoll, func() bool { return !s.Owes(alarm.SQLiteApplication) })
}

// Owes reports whether this host has an alarm and a receiver, and no host has told of that alarm.
func (s *Notifications) Owes(kind alarm.Kind) bool {
	return s != nil && s.situation().hasYetToTell(kind)
}

// Test sends a message to each receiver. host names this one if it has none.
func (s *Notifications) Test(ctx context.Context, host string) []notify.Result {
	if s == nil {
		return []notify.Result{{Host: host, Skipped: "it runs without --notify"}}
	}
	return s.notifier.Test(ctx)
}

func (s *Notifications) Flush(ctx context.Context) {
	if s != nil {
		s.notifier.Flush(ctx)
	}
}

// Amend adds the alarm about this host's own deliveries.
func (s *Notifications) Amend(h *health.Health) {
	if s == nil {
		return
	}
	if text := *s.failure.Load(); text != "" {
		h.Raise(alarm.SQLiteNotifyFailing, errors.New(strings.Replace(text, "notify test`", "notify test --sqlite DB`", 1)))
	}
}

func (s *Notifications) record(role string) replica.Notifier {
	return replica.Notifier{Time: time.Now().UTC(), Started: s.started.UTC(), Host: s.Dir.Owner.Host, Node: s.Dir.Owner.Node, Role: role, Report: s.notifier.Report()}
}

// situation also notes changes of the role, so it is called more often than faults are observed.
func (s *Notifications) situation() situation {
	h, now := s.Health(), time.Now()
	current := situation{self: s.record(h.Role), health: h, maxLag: s.MaxLag, asked: s.HearsPrimary(), askedOnce: s.HeardPrimary()}
	s.update(func() {
		if role := fmt.Sprint(h.Role, h.Epoch); role != s.role {
			s.role, s.roleSince = role, now
		}
		s.writableSince = cmp.Or(s.writableSince, now)
		if !h.Writable {
			s.writableSince = now
		}
		current.inRole, current.writable, current.noBucket = now.Sub(s.roleSince), now.Sub(s.writableSince), now.Sub(s.contact)
		current.deploying = now.Sub(s.handoverAt) < deployLimit
		if current.cutOff() || current.health.Has(alarm.SQLiteBucket) {
			s.outageAt = now
		}
		current.resuming = now.Sub(s.outageAt) < resumeGrace
		for _, node := range slices.Sorted(maps.Keys(s.others)) {
			current.peers = append(current.peers, peer{s.others[node].Notifier, now.Sub(s.others[node].written)})
		}
	})
	return current
}

func (s *Notifications) observe(context.Context) notify.Observation {
	return s.situation().observation()
}

// gist is what the other hosts and status must learn at once. Ages and texts change all the time.
func gist(n replica.Notifier) string {
	parts := slices.Concat(n.Active, []string{n.Role, fmt.Sprint(n.PingWithheld == "", n.Dropped)})
	for _, r := range n.Told {
		parts = append(parts, r.ID+r.Fault.Key+string(r.To.Channel))
	}
	for _, p := range n.Pending {
		parts = append(parts, fmt.Sprint(p))
	}
	for _, f := range n.Failures {
		parts = append(parts, fmt.Sprint(f.Channel, f.Serious()))
	}
	slices.Sort(parts)
	return strings.Join(parts, "\n")
}

// publish writes this host's record after each change, and regularly as a sign of life.
func (s *Notifications) publish(ctx context.Context) {
	var last replica.Notifier
	write := func(ctx context.Context, r replica.Notifier, limit time.Duration) error {
		ctx, cancel := context.WithTimeout(ctx, limit)
		defer cancel()
		return s.Replica.WriteNotifier(ctx, r)
	}
	for pause := ledgerPoll; wait.Sleep(ctx, pause); {
		r := s.situation()
		r.self.PingWithheld = ""
		if s.pings { // the notifier's own answer is up to an observation old
			r.self.PingWithheld = r.unhealthy()
		}
		pause = ledgerPoll
		if !s.Joined() || gist(r.self) == gist(last) && time.Since(last.Time) < last.Period() {
			continue
		}
		if write(ctx, r.self, replica.RequestTimeout) == nil {
			last = r.self
		} else {
			pause = activeRead
		}
	}
	if last.Role != "" {
		_ = write(context.WithoutCancel(ctx), s.record(replica.RoleStopped), time.Second) // without it, the record only ages
	}
}

// readOthers keeps the other hosts' records. Listings cost more than reads, so a host that sees no fault seldom lists.
func (s *Notifications) readOthers(ctx context.Context) {
	var listed, read time.Time
	for ; ctx.Err() == nil; wait.Sleep(ctx, ledgerPoll) {
		now := s.situation()
		active := len(now.health.Alarms) > 0 || len(now.self.Active) > 0
		if time.Since(read) < activeRead || !active && time.Since(read) < idleRead {
			continue
		}
		read = time.Now()
		list := time.Since(listed) > idleListing || (active || now.inRole < roleGrace) && time.Since(listed) > notify.Interval
		if s.readRecords(ctx, now.peers, list) == nil && list {
			listed = read
		}
	}
}

// readRecords reads every record after a listing, and otherwise those of the hosts that ran lately.
func (s *Notifications) readRecords(ctx context.Context, known []peer, list bool) (err error) {
	ctx, cancel := context.WithTimeout(ctx, contactLimit)
	defer cancel()
	var nodes []string
	for _, p := range known {
		if p.age < time.Hour {
			nodes = append(nodes, p.Node)
		}
	}
	if list {
		if nodes, err = s.Replica.NotifierNodes(ctx); err != nil {
			return err
		}
	}
	records, err := s.Replica.Notifiers(ctx, slices.DeleteFunc(nodes, func(node string) bool { return node == s.Dir.Owner.Node }))
	if err != nil {
		return err
	}
	s.update(func() { s.absorb(records, list, time.Now()) })
	for _, r := range records {
		if time.Since(r.Time) > replica.NotifierExpiry && s.Joined() {
			_ = s.Replica.DeleteNotifier(ctx, r.Node) // the next listing tries again
		}
	}
	return nil
}

// absorb trusts another host's clock only for the first record that it reads. The caller holds s.mu.
func (s *Notifications) absorb(records []replica.Notifier, complete bool, now time.Time) {
	before := s.others
	s.others = maps.Clone(before)
	if complete || before == nil {
		s.others = map[string]heardPeer{}
	}
	for _, r := range records {
		switch old, known := before[r.Node]; {
		case known && old.Time.Equal(r.Time):
			s.others[r.Node] = old
		case known && now.Sub(s.contact) < contactLimit:
			s.others[r.Node] = heardPeer{r, now}
		default:
			s.others[r.Node] = heardPeer{r, now.Add(-max(now.Sub(r.Time), 0))}
		}
	}
	s.contact = now
}
