package replica

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// Status is what the bucket says about a database.
type Status struct {
	Healthy    bool      `json:"healthy"`
	State      State     `json:"state,omitempty"` // as last reported; empty for a plain replica
	Host       string    `json:"host"`
	Epoch      uint64    `json:"epoch"`
	TXID       uint64    `json:"txid"`
	Restorable bool      `json:"restorable"`  // the current epoch, up to its last upload
	Lag        float64   `json:"lag_seconds"` // every older commit is in the bucket
	Through    time.Time `json:"replicated_through,omitzero"`
	ReplicaURL string    `json:"replica_url"`      // for `litestream restore`
	NeedsBase  bool      `json:"linked,omitempty"` // which fails until the epoch has its own copy of the data
	Encrypted  bool      `json:"encrypted,omitempty"`
	Epochs     int       `json:"epochs"`
	Objects    int       `json:"objects"`
	Bytes      int64     `json:"bytes"`
	Alarms     []Alarm   `json:"alarms"`
	Unverified int64     `json:"unverified_bytes"` // needed by a restore, and read back by nobody

	FailoverReady  bool   `json:"failover_ready"` // writes would resume automatically after the loss of the primary
	FailoverReason string `json:"failover_ready_reason,omitempty"`
	FailoverLossy  bool   `json:"failover_may_lose_commits"` // the standby that would take over runs with --async
	Unprotected    string `json:"unprotected,omitempty"`     // why the application's commits cannot wait for a standby
	Ungated        uint64 `json:"ungated_commits"`           // times that other programs were seen to commit in the primary's run
	Hosts          []Host `json:"hosts"`
	Kept           int    `json:"kept_files"` // of former primaries, under KeptDir

	Notifications []NotifierStatus `json:"notifications,omitempty"` // of the running hosts that have --notify

	Files []FileStatus `json:"files,omitempty"` // of a directory

	DatabaseOnly bool             `json:"database_only"`                // the replica is that of a single file
	Neighbours   []string         `json:"unreplicated_files,omitempty"` // see Heartbeat.Neighbours
	OtherFiles   UnprotectedFiles `json:"unprotected_files,omitzero"`
}

// statusLimit is the most that Status downloads unless it is asked to verify everything.
const statusLimit = 256 << 20

// Status compares the primary's heartbeat with the files in the bucket, and reads
// those that the primary has not verified. With verify it reads all that a restore needs.
func (r *Replica) Status(ctx context.Context, verify bool) (Status, error) {
	first, cancel := context.WithTimeout(ctx, HeartbeatTimeout) // a monitoring check must not hang in an outage
	defer cancel()
	h, err := r.History(first)
	if err != nil {
		return Status{}, err
	}
	e := h.Current
	if e == nil {
		return r.statusWithoutEpoch(first)
	}
	began := time.Now()
	old, err := r.Heartbeat(ctx, e) // which says how to list the rest
	if err != nil {
		return Status{}, err
	}
	var others []Sighting
	sight := func(vouched string) (err error) {
		others, err = r.sightHosts(ctx, e.Node, vouched)
		return err
	}
	var reports errgroup.Group
	if !old.Steady { // otherwise the next heartbeat says whether the standby writes reports
		reports.Go(func() error { return sight("") })
	}
	beat, lag, err := r.currentHeartbeat(ctx, e, old, began)
	alive, alarms := beat.Alive(), PrimaryAlarms(e, beat) // the rest may take longer than a heartbeat lasts
	if err := cmp.Or(err, reports.Wait()); err != nil {
		return Status{}, err
	}
	if vouched := r.vouchedStandby(ctx, e, beat); old.Steady || vouched != "" {
		if err := sight(vouched); err != nil {
			return Status{}, err
		}
	}
	if beat, err = r.withLatestLink(ctx, e, beat); err != nil {
		return Status{}, err
	}
	s := Status{
		Host: e.Host, Epoch: e.Number, Lag: lag.Seconds(), Through: beat.Through, NeedsBase: beat.NeedsBase, Encrypted: r.Encrypted(), Epochs: len(h.Numbers),
		ReplicaURL: strings.TrimSuffix(r.URL()+"/"+Dir(e.Number), "/"), Alarms: append([]Alarm{}, alarms...),
		DatabaseOnly: !e.Directory, Neighbours: beat.Neighbours,
	}
	s.OtherFiles = beat.Unprotected
	if beat.Complete {
		s.OtherFiles = UnprotectedFiles{Lacking: beat.Unprotected.Lacking}
	}
	if e.Number > 0 {
		s.State = beat.State
	}
	if alive && beat.State == Running && h.Newest != e {
		s.Alarms = append(s.Alarms, Alarm{alarm.SQLiteNoPrimary, fmt.Sprintf("%s has claimed epoch %d, which stops this primary", h.Newest.Host, h.Newest.Number)})
	}
	if alive && beat.Unanswered {
		s.Alarms = append(s.Alarms, Alarm{alarm.SQLiteNoPrimary, fmt.Sprintf("the application on %s has not answered --health-url yet", e.Host)})
	}
	p, err := r.checkRestorable(ctx, e, beat, verify, &s)
	if err != nil {
		return s, err
	}
	if s.Through.IsZero() && p.TXID > 0 {
		s.Through = p.Time()
	}
	if !alive && !beat.Complete && !s.Through.IsZero() {
		s.Lag = max(s.Lag, time.Since(s.Through).Seconds())
	}
	s.addHosts(e, beat, alive, others)
	if err := r.addNotifiers(ctx, &s); err != nil {
		return s, err
	}
	s.Healthy = len(s.Alarms) == 0
	return s, r.addTotals(ctx, h.Numbers, &s)
}

// vouchedStandby returns the node that a steady primary has heard on the link, or "". beat is the result of currentHeartbeat.
func (r *Replica) vouchedStandby(ctx context.Context, e *Epoch, beat Heartbeat) string {
	if !beat.Steady { // it may have become steady during the wait for the reports
		beat, _ = r.Heartbeat(ctx, e)
	}
	if !beat.Steady || !beat.Alive() {
		return ""
	}
	return beat.named().Node
}

// withLatestLink updates what may have changed during the wait for the reports. The record of the standby is newer than any heartbeat.
func (r *Replica) withLatestLink(ctx context.Context, e *Epoch, beat Heartbeat) (_ Heartbeat, err error) {
	if latest, err := r.Heartbeat(ctx, e); err == nil && latest.State == beat.State {
		beat.Link, beat.UsualLease = latest.Link, latest.UsualLease
	}
	if beat.Link != nil {
		beat.Link.Standby, err = r.Standby(ctx, e)
	}
	return beat, err
}

// addTotals counts the database's files and the kept ones. A listing of the whole prefix would pass every old version.
func (r *Replica) addTotals(ctx context.Context, epochs []uint64, s *Status) error {
	kept, err := r.List(ctx, KeptDir, "")
	if err != nil {
		return err
	}
	s.Kept, s.Objects = len(kept), len(kept)
	for _, o := range kept {
		s.Bytes += o.Size
	}
	var mu sync.Mutex
	count := func(in *Replica, last Position) error {
		files, err := in.listRecent(ctx, last)
		mu.Lock()
		defer mu.Unlock()
		s.Objects += len(files)
		for _, f := range files {
			s.Bytes += f.Size
		}
		return err
	}
	var all errgroup.Group
	all.SetLimit(parallelism / 2)
	for _, n := range slices.Concat([]uint64{0}, epochs) {
		all.Go(func() error {
			beat, _ := r.Heartbeat(ctx, &Epoch{Number: n}) // without it, the listing is only slower
			err := count(r, Position{n, beat.TXID})
			for _, stream := range beat.Streams {
				if err == nil && stream.Epoch == n {
					err = count(r.Streams(n), Position{stream.Number, stream.TXID})
				}
			}
			return err
		})
	}
	return all.Wait()
}

// statusWithoutEpoch tells a prefix that was emptied under its hosts from one that shows no sign of use.
func (r *Replica) statusWithoutEpoch(ctx context.Context) (Status, error) {
	beats, err := r.List(ctx, heartbeatsDir, "")
	if err != nil {
		return Status{}, err
	}
	nodes, err := r.Nodes(ctx)
	if err != nil {
		return Status{}, err
	}
	reports, err := r.Reports(ctx, nodes)
	if err != nil {
		return Status{}, err
	}
	// An epoch's record is stored before anything names the epoch, so a first start is never taken for a loss.
	numbers, err := r.Numbers(ctx)
	if err != nil {
		return Status{}, err
	}
	used := len(beats) > 0 || slices.ContainsFunc(reports, func(report Report) bool { return report.Epoch > 0 })
	if !used || len(numbers) > 0 {
		return Status{}, r.ExplainEmpty(ctx, fmt.Errorf("%w: %s holds no SQLite replica; check the URL, and whether the prefix was emptied", ErrEmpty, r.URL()))
	}
	message := fmt.Sprintf("hosts have replicated to %s, but its epoch records are gone: the prefix was emptied, and the hosts' files may be the only copies. "+
		"Keep those files, check the mount or lifecycle rules, and start the last primary with a new URL and --force", r.URL())
	return Status{Alarms: []Alarm{{alarm.SQLiteUnrestorable, message}}, Hosts: []Host{}, FailoverReason: "the replica cannot be restored"}, nil
}

// ExplainEmpty replaces the error about a prefix without epochs, if the bucket has old versions of some.
func (r *Replica) ExplainEmpty(ctx context.Context, err error) error {
	ctx, cancel := context.WithTimeout(ctx, RequestTimeout)
	defer cancel()
	if deleted, _ := bucket.HasOldVersions(ctx, r.plain, epochsDir); !deleted { // or the key may not list them
		return err
	}
	return fmt.Errorf("%w: the objects in %s were deleted, but the bucket has old versions of them. Stop holdfast on every host first.\n%s", ErrEmpty, r.URL(), bucket.UndeleteAdvice(r.plain))
}

// addHosts sets the fields of s that describe the hosts.
func (s *Status) addHosts(e *Epoch, beat Heartbeat, alive bool, others []Sighting) {
	primary := Host{Host: e.Host, Node: e.Node, Role: RolePrimary, Reported: beat.Time, Position: Position{e.Number, beat.TXID}, Lag: s.Lag}
	if beat.State == Stopped {
		primary.Role = RoleStopped
	} else if !alive {
		primary.Role, beat.State = roleUnknown, Stopped
	}
	r := Assess(e, beat, others)
	if primary.Role == roleUnknown {
		r.Reason = "the primary is down, or cannot reach the bucket"
	}
	if r.Ready && !s.Restorable { // a promotion may still work, but nothing proves it
		r.Ready, r.Reason = false, "the replica cannot be restored"
	}
	if beat.Exits.Looping() && primary.Role != roleUnknown {
		r.Ready, r.Reason = false, LoopReason
	}
	s.Hosts, s.FailoverReady, s.FailoverReason = append([]Host{primary}, r.Hosts...), r.Ready, r.Reason
	s.FailoverLossy = r.Ready && r.Lossy
	if beat.Link != nil {
		s.Unprotected, s.Ungated = beat.Link.Unprotected, beat.Link.Ungated
	}
	if r.Alarm {
		s.Alarms = append(s.Alarms, Alarm{alarm.SQLiteFailoverNotReady, r.Reason})
	}
}

// currentHeartbeat returns a heartbeat, and an age beyond which every commit is in the bucket.
// old, which was requested at began, says nothing about later commits, so it waits for the next one if that comes soon.
func (r *Replica) currentHeartbeat(ctx context.Context, e *Epoch, old Heartbeat, began time.Time) (beat Heartbeat, lag time.Duration, err error) {
	unchanged := began
	soon := func() bool { // the first verified upload brings a heartbeat forward
		return Seconds(beat.Period) <= HeartbeatInterval || beat.Steady && Seconds(beat.Period) <= SteadyHeartbeat || beat.TXID == 0 && time.Since(began) < HeartbeatInterval
	}
	for beat = old; err == nil && beat.Alive() && beat.State != Starting && soon(); {
		// After a handover, the first upload is small and about to arrive.
		awaitsUpload := beat.NeedsBase && beat.TXID == 0 && time.Since(began) < beat.Timeout()-time.Second
		if beat.Stamp() != old.Stamp() && !awaitsUpload {
			// Both differences are within one host's clock.
			if lag = Seconds(beat.Lag); lag > 0 && !beat.Through.IsZero() {
				lag = max(lag, beat.Time.Sub(beat.Through)+time.Since(unchanged))
			}
			return beat, lag, nil
		}
		if time.Since(began) > beat.Timeout() { // the primary's clock was ahead
			beat.Time = began
			break
		}
		wait.Sleep(ctx, 100*time.Millisecond)
		if err = ctx.Err(); err == nil {
			asked := time.Now()
			if beat, err = r.Heartbeat(ctx, e); beat.Stamp() == old.Stamp() {
				unchanged = asked
			}
		}
	}
	lag = Seconds(beat.Lag)
	if !beat.Complete && !beat.Through.IsZero() {
		lag = max(lag, time.Since(beat.Through))
	}
	return beat, lag, err
}

// checkRestorable sets the fields of s that describe the files.
func (r *Replica) checkRestorable(ctx context.Context, e *Epoch, beat Heartbeat, verify bool, s *Status) (Point, error) {
	p, err := r.Resolve(ctx, e, time.Time{})
	pending := p.Epoch != e.Number || p.TXID == 0 || beat.TXID == 0 && beat.Alive()
	var audit Audit
	if err == nil && !pending {
		depth, limit := Spot, int64(statusLimit)
		if verify {
			depth, limit = Full, math.MaxInt64
		}
		audit, err = r.Auditor(e.Number, beat.Verified).Audit(ctx, p.TXID, depth, limit)
		unread, streamErr := r.auditStreams(ctx, beat, depth, limit, s)
		audit.Unread, err = audit.Unread+unread, cmp.Or(err, streamErr)
	}
	switch {
	case errors.Is(err, ErrDamaged):
		s.Alarms = append(s.Alarms, Alarm{alarm.SQLiteUnrestorable, err.Error()})
	case err != nil && !errors.Is(err, ErrEmpty):
		return p, err
	case pending:
		s.Alarms = append(s.Alarms, Alarm{alarm.SQLiteUnrestorable, fmt.Sprintf("the first snapshot of epoch %d is not in the bucket yet", e.Number)})
	default:
		s.TXID, s.Unverified = p.TXID, audit.Unread
		s.Restorable = !slices.ContainsFunc(beat.Alarms, func(a Alarm) bool { return a.Name == alarm.SQLiteUnrestorable })
	}
	return p, nil
}

// PrimaryAlarms returns the alarms that the owner of e reports, or says that it is down.
func PrimaryAlarms(e *Epoch, beat Heartbeat) []Alarm {
	var message string
	age := time.Since(beat.Time).Round(time.Second)
	switch {
	case e.Number == 0:
		message = "a plain Litestream replica has no heartbeat, so its lag is unknown; adopt it with `holdfast sqlite replicate`"
	case beat.Alive():
		return beat.Alarms
	case beat.Complete:
		message = fmt.Sprintf("the primary on %s stopped %s ago with every commit replicated", e.Host, age)
	case beat.State == Stopped:
		message = fmt.Sprintf("replication on %s stopped %s ago; its last commits may be missing", e.Host, age)
	default:
		message = fmt.Sprintf("no heartbeat from %s for %s: it is down or cannot reach the bucket", e.Host, age)
		if beat.Alone() {
			message += fmt.Sprintf(". It was the only host, so an empty one replaces it after %s without a heartbeat", beat.Lease())
		}
		return []Alarm{{alarm.SQLiteNoPrimary, message}} // a crash loop explains a stop, but no silence
	}
	return append(beat.Exits.Alarms(), Alarm{alarm.SQLiteNoPrimary, message})
}
