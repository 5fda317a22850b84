package sqlite

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/holdfast-db/holdfast/internal/infra/notify"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

const (
	notifyTestRoute = "/notify-test"
	ledgerFile      = "notifications.json"

	ledgerPoll  = 500 * time.Millisecond
	idleRead    = 4 * time.Second // of the other hosts' records
	activeRead  = 2 * time.Second // while this host sees a fault
	idleListing = time.Minute
	sameDamage  = time.Minute // the databases of a directory find it one by one
	exitDelay   = 4 * notify.Interval
)

// notifications connect the notifier to a host, and share its ledger with the others through the
// bucket. They only read the host's health, so no receiver can delay its work. nil means no --notify.
type notifications struct {
	*node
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
}

// heardPeer is a record, and when it was written by this host's clock.
type heardPeer struct {
	replica.Notifier
	written time.Time
}

func newNotifications(n *node) *notifications {
	if !n.Notify.Enabled() {
		return nil
	}
	now := time.Now()
	s := &notifications{node: n, started: now, contact: now, roleSince: now}
	_, location, _ := strings.Cut(n.replica.URL(), "://")
	parts := strings.Split(strings.Trim(location, "/"), "/")
	s.notifier = notify.New(notify.Options{
		Subject: strings.Join(parts[max(len(parts)-2, 0):], "/"), Host: n.dir.owner.Host, File: n.dir.path(ledgerFile),
		Observe: s.observe, OnFailure: func(text string) { s.failure.Store(&text) }, Log: n.Log,
	}, n.Notify)
	return s
}

func (s *notifications) update(change func()) {
	if s != nil {
		s.mu.Lock()
		defer s.mu.Unlock()
		change()
	}
}

func (s *notifications) run(ctx context.Context) {
	if s == nil {
		return
	}
	var jobs sync.WaitGroup
	jobs.Go(func() { s.notifier.Run(ctx) })
	jobs.Go(func() { s.publish(ctx) })
	jobs.Go(func() { s.readOthers(ctx) })
	jobs.Go(func() { every(ctx, ledgerPoll, func() { s.situation() }) })
	jobs.Wait()
}

func (s *notifications) promoted(p Promotion) {
	s.update(func() {
		change := primaryChange(p, s.dir.owner.Host)
		if s.notifier.Tell(change, !p.Lossless); change.Planned != "" {
			s.handoverAt = time.Now()
		}
	})
}

func (s *notifications) foundStrayWrite(kept string) {
	s.update(func() {
		s.notifier.Tell(strayWrite(s.dir.owner.Host, s.dir.owner.Node, kept, time.Now()), true)
	})
}

func (s *notifications) foundDamage(cause error) {
	s.update(func() {
		if now := time.Now(); now.Sub(s.damageAt) >= sameDamage {
			s.damageAt = now
			s.notifier.Tell(replicaDamage(s.dir.owner.Host, now, cause), true)
		}
	})
}

// foundDamageAtStart tells only once, because a host that is refused tries again.
func (s *notifications) foundDamageAtStart(cause error) {
	var first bool
	if s.update(func() { first = s.damageAt.IsZero() }); first {
		s.foundDamage(cause)
	}
}

// tellCrashLoop delays the end of the process until somebody has told of its application's crash loop.
// An application that exits at once would otherwise leave no time for that.
func (s *notifications) tellCrashLoop(ctx context.Context) {
	if s == nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, exitDelay)
	defer cancel()
	_ = wait.Until(ctx, ledgerPoll, func() bool { return !s.situation().hasYetToTell(replica.AlarmApplication) })
}

func (s *notifications) flush(ctx context.Context) {
	if s != nil {
		s.notifier.Flush(ctx)
	}
}

// tellOutage keeps a primary that cannot start for lack of the bucket from exiting before it has told so.
// It returns as soon as the bucket answers.
func (s *notifications) tellOutage(ctx context.Context) {
	if s == nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, notify.Gather+exitDelay)
	defer cancel()
	defer s.reportHealth(starting)
	_ = wait.Until(ctx, roleRetry, func() bool {
		_, err := s.replica.Numbers(ctx)
		if err == nil || s.permanent(err) {
			return true
		}
		s.reportWaiting(err)
		return !s.situation().hasYetToTell(replica.AlarmNoRole)
	})
}

// amend adds the alarm about this host's own deliveries.
func (s *notifications) amend(h *Health) {
	if s == nil {
		return
	}
	if text := *s.failure.Load(); text != "" {
		h.raise(replica.AlarmNotify, errors.New(strings.Replace(text, "notify test`", "notify test --sqlite DB`", 1)))
	}
}

func (s *notifications) record(role string) replica.Notifier {
	return replica.Notifier{Time: time.Now().UTC(), Started: s.started.UTC(), Host: s.dir.owner.Host, Node: s.dir.owner.Node, Role: role, Report: s.notifier.Report()}
}

// situation also notes changes of the role, so it is called more often than faults are observed.
func (s *notifications) situation() situation {
	h, now := s.currentHealth(), time.Now()
	current := situation{self: s.record(h.Role), health: h, maxLag: s.MaxLag, asked: s.hearsPrimary(), askedOnce: s.asked.Load() > 0}
	s.update(func() {
		if role := fmt.Sprint(h.Role, h.Epoch); role != s.role {
			s.role, s.roleSince = role, now
		}
		if s.writableSince = cmp.Or(s.writableSince, now); !h.writable {
			s.writableSince = now
		}
		current.inRole, current.writable, current.noBucket = now.Sub(s.roleSince), now.Sub(s.writableSince), now.Sub(s.contact)
		current.deploying = now.Sub(s.handoverAt) < deployLimit
		if current.cutOff() || current.health.has(replica.AlarmBucket) {
			s.outageAt = now
		}
		current.resuming = now.Sub(s.outageAt) < resumeGrace
		for _, node := range slices.Sorted(maps.Keys(s.others)) {
			current.peers = append(current.peers, peer{s.others[node].Notifier, now.Sub(s.others[node].written)})
		}
	})
	return current
}

func (s *notifications) observe(context.Context) notify.Observation {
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
func (s *notifications) publish(ctx context.Context) {
	var last replica.Notifier
	write := func(ctx context.Context, r replica.Notifier, limit time.Duration) error {
		ctx, cancel := context.WithTimeout(ctx, limit)
		defer cancel()
		return s.replica.WriteNotifier(ctx, r)
	}
	for pause := ledgerPoll; wait.Sleep(ctx, pause); {
		r := s.situation()
		r.self.PingWithheld = ""
		if s.Notify.Ping != "" { // the notifier's own answer is up to an observation old
			r.self.PingWithheld = r.unhealthy()
		}
		if pause = ledgerPoll; !s.joined.Load() || gist(r.self) == gist(last) && time.Since(last.Time) < last.Period() {
			continue
		}
		if write(ctx, r.self, requestTimeout) == nil {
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
func (s *notifications) readOthers(ctx context.Context) {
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
func (s *notifications) readRecords(ctx context.Context, known []peer, list bool) (err error) {
	ctx, cancel := context.WithTimeout(ctx, contactLimit)
	defer cancel()
	var nodes []string
	for _, p := range known {
		if p.age < time.Hour {
			nodes = append(nodes, p.Node)
		}
	}
	if list {
		if nodes, err = s.replica.NotifierNodes(ctx); err != nil {
			return err
		}
	}
	records, err := s.replica.Notifiers(ctx, slices.DeleteFunc(nodes, func(node string) bool { return node == s.dir.owner.Node }))
	if err != nil {
		return err
	}
	s.update(func() { s.absorb(records, list, time.Now()) })
	for _, r := range records {
		if time.Since(r.Time) > replica.NotifierExpiry && s.joined.Load() {
			_ = s.replica.DeleteNotifier(ctx, r.Node) // the next listing tries again
		}
	}
	return nil
}

// absorb trusts another host's clock only for the first record that it reads. The caller holds s.mu.
func (s *notifications) absorb(records []replica.Notifier, complete bool, now time.Time) {
	before := s.others
	if s.others = maps.Clone(before); complete || before == nil {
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

func (n *node) testNotifications(r *http.Request) []notify.Result {
	if n.notices == nil {
		return []notify.Result{{Host: n.dir.owner.Host, Skipped: "it runs without --notify"}}
	}
	return n.notices.notifier.Test(r.Context())
}

// SendTestNotification has the process that manages path send a test message to each of its receivers.
func SendTestNotification(ctx context.Context, path string) (results []notify.Result, err error) {
	resolved, err := resolvePath(path)
	if err != nil {
		return nil, err
	}
	if catalog := catalogOf(filepath.Dir(resolved)); exists(catalog + stateSuffix) { // a file of a replicated directory
		resolved = catalog
	}
	switch err = callControl(ctx, resolved, notifyTestRoute, struct{}{}, &results); {
	case errors.Is(err, ErrNotRunning):
		return nil, invalid("no `holdfast sqlite` process manages %s: start it, or test a file with --notify", path)
	case errors.Is(err, fs.ErrPermission):
		return nil, invalid("%w: run as the user of `holdfast sqlite`", err)
	case err != nil:
		return nil, fmt.Errorf("the process that manages %s gave no result, and may need an upgrade: %w", path, err)
	}
	return results, nil
}
