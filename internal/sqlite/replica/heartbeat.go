package replica

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/infra/bucket"
)

// The owner of an epoch writes a heartbeat every HeartbeatInterval and counts as down
// after HeartbeatTimeout, unless the heartbeat names a longer period.
const (
	HeartbeatInterval = 2 * time.Second
	HeartbeatTimeout  = 6 * time.Second
)

// SteadyHeartbeat is the period of a steady primary's heartbeats.
const SteadyHeartbeat = 8 * time.Second

// State is what the owner of an epoch is doing.
type State string

// The states, in order. The application never runs in an epoch that is still Starting.
const (
	Starting State = "starting"
	Running  State = "running"
	Stopping State = "stopping"
	Stopped  State = "stopped"
)

// Alarm is a problem that needs an operator.
type Alarm struct {
	Name    alarm.Kind `json:"name"`
	Message string     `json:"message"`
}

func (a Alarm) String() string { return string(a.Name) + ": " + a.Message }

// Heartbeat is the primary's report on its epoch. The keys of its parts are on one level.
type Heartbeat struct {
	Version int       `json:"version"`
	ID      string    `json:"id,omitempty"` // never repeats
	Time    time.Time `json:"time"`
	State   State     `json:"state"`
	Alarms  []Alarm   `json:"alarms,omitempty"`
	// Neighbours are a few names of what was written beside a single database in the owner's run, and is not replicated.
	Neighbours []string `json:"unreplicated_files,omitempty"`

	Progress
	Terms
	Application
	Ending
}

// Progress is how much of the epoch is in the bucket.
type Progress struct {
	TXID       uint64     `json:"txid"`                        // read back from the bucket
	Through    time.Time  `json:"replicated_through,omitzero"` // every earlier commit is in the bucket
	Lag        float64    `json:"lag_seconds"`
	Revision   int64      `json:"revision"`              // of the primary's file; older copies have a lower one
	Checkpoint int64      `json:"checkpointed_revision"` // the least revision of that file without its WAL
	Verified   []Verified `json:"verified,omitempty"`
	Streams    []Stream   `json:"files,omitempty"` // of a directory

	Unprotected UnprotectedFiles `json:"unprotected_files,omitzero"`
	// Lost is since when a database of the directory has been lost. The deletions that led up to it do not count.
	Lost      time.Time `json:"lost_at,omitzero"`
	NeedsBase bool      `json:"linked,omitempty"`     // a restore may need the files of an earlier epoch
	FirstTXID uint64    `json:"first_txid,omitempty"` // earlier increments were deleted, so a listing may skip them
	Indexed   bool      `json:"indexed,omitempty"`    // the hosts are listed in the index
}

// Terms say how long another host must wait for the owner.
type Terms struct {
	Period      float64 `json:"period_seconds,omitempty"`
	Poll        float64 `json:"poll_seconds,omitempty"` // between the owner's checks for claims
	StopTimeout float64 `json:"stop_timeout_seconds,omitempty"`
	Automatic   bool    `json:"automatic,omitempty"` // the owner runs `holdfast sqlite run`
	Renewal     bool    `json:"renewal,omitempty"`   // the lease is renewed only by heartbeats
	Link        *Link   `json:"link,omitempty"`
	// UsualLease is set by a lone host, which holds no lease. It takes this one when another host appears.
	UsualLease float64 `json:"usual_lease_seconds,omitempty"`
	// Steady says that the current standby answers on the link and could lead. Both hosts then write less often.
	Steady bool `json:"steady,omitempty"`

	// A heartbeat without a Link has stored its lease in one of these.
	FenceAfter float64 `json:"fence_after_seconds,omitempty"`
	Promised   struct {
		Lease float64 `json:"lease_seconds"`
	} `json:"promises,omitzero"`
}

// Application is the state of the owner's application.
type Application struct {
	Supervised bool  `json:"supervised"`                     // the primary can stop it
	Entering   bool  `json:"entering,omitempty"`             // it has yet to start, or is paused
	Unanswered bool  `json:"application_starting,omitempty"` // it has yet to answer --health-url for the first time
	Probation  bool  `json:"probation,omitempty"`            // the owner hands the database back if it fails now
	Exits      Exits `json:"application_exits,omitzero"`
}

// Ending says how the owner has stopped.
type Ending struct {
	Complete     bool `json:"complete"`                     // with every commit in the bucket
	OtherWriter  bool `json:"other_writer,omitempty"`       // it would be complete, but another program can still write to the file
	Sealed       bool `json:"sealed,omitempty"`             // complete, and no program can add a commit
	FilesStored  bool `json:"files_stored,omitempty"`       // with every file beside the databases in the bucket
	LeftWritable bool `json:"left_writable,omitempty"`      // without a seal, because it expected no successor
	Waiting      bool `json:"waiting,omitempty"`            // by a claim, and it resumes if that promotion fails
	HandedBack   bool `json:"handed_back,omitempty"`        // during its probation
	Crashed      bool `json:"application_failed,omitempty"` // because the application exited with an error
	Resigned     bool `json:"resigned,omitempty"`           // because it could not work, and it waits for a standby
}

// HasNews reports whether the heartbeat says more than that the application runs and all is well.
func (h Heartbeat) HasNews() bool {
	starting := h.Entering || h.Probation || h.Unanswered || h.NeedsBase
	return h.State != Running || starting || len(h.Alarms) > 0
}

// Lease is the time for which a renewal lets the application run, or 0 if it runs without a lease.
func (h Heartbeat) Lease() time.Duration {
	if h.Link != nil {
		return Seconds(h.Link.Lease)
	}
	return Seconds(max(h.FenceAfter, h.Promised.Lease))
}

// Alone reports whether the owner is a lone host. Lease is then the silence after which another host may replace it.
func (h Heartbeat) Alone() bool { return h.UsualLease > 0 }

// Seconds converts a heartbeat's field.
func Seconds(s float64) time.Duration { return time.Duration(min(s, 1e9) * float64(time.Second)) }

// Timeout is the silence after which the owner counts as down.
func (h Heartbeat) Timeout() time.Duration {
	if h.Steady { // it repeats a late heartbeat at the usual pace
		return Seconds(h.Period) + HeartbeatTimeout
	}
	return max(HeartbeatTimeout, 3*Seconds(h.Period))
}

// Alive reports whether the owner seems to be running. It compares two hosts' clocks.
func (h Heartbeat) Alive() bool {
	return h.State != Stopped && time.Since(h.Time) < h.Timeout()
}

// Stamp differs between any two heartbeats.
func (h Heartbeat) Stamp() string { return h.ID + h.Time.Format(time.RFC3339Nano) }

const heartbeatsDir = controlDir + "heartbeats/"

func heartbeatKey(n uint64) string { return fmt.Sprintf("%s%010d.json", heartbeatsDir, n) }
func claimBeatKey(n uint64) string { return fmt.Sprintf("%sclaims/%010d.json", controlDir, n) }
func answerKey(n uint64) string    { return fmt.Sprintf("%sanswers/%010d", controlDir, n) }

// Heartbeat reads the last heartbeat of e. The claim counts as the first.
func (r *Replica) Heartbeat(ctx context.Context, e *Epoch) (Heartbeat, error) {
	h, err := readRecord[Heartbeat](ctx, r, heartbeatKey(e.Number))
	if errors.Is(err, bucket.ErrNotFound) && e.Number > 0 {
		h, err = readRecord[Heartbeat](ctx, r, claimBeatKey(e.Number))
	}
	if errors.Is(err, bucket.ErrNotFound) {
		return Heartbeat{Time: e.Claimed, State: Starting}, nil
	}
	r.adoptListings(e.Number, h)
	return h, err
}

// AwaitHeartbeat returns when the next heartbeat of an epoch may be written.
func (r *Replica) AwaitHeartbeat(ctx context.Context, epoch uint64) error {
	return r.awaitSpacing(ctx, heartbeatKey(epoch))
}

// Crowded reports whether AwaitHeartbeat would wait.
func (r *Replica) Crowded(epoch uint64) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return !r.directory && time.Since(r.written[heartbeatKey(epoch)]) < WriteSpacing
}

// ContinueAfter spaces the next heartbeat from one that an earlier process on this host wrote.
func (r *Replica) ContinueAfter(epoch uint64, h Heartbeat) {
	r.noteWrite(heartbeatKey(epoch), h.Time.Add(WriteSpacing/4)) // Time is from before the request
}

// WriteHeartbeat stores h with the current time and a new ID, waiting up to limit for the
// bucket. It sends one request, so the stored heartbeat never returns to an earlier ID.
func (r *Replica) WriteHeartbeat(ctx context.Context, epoch uint64, h Heartbeat, limit time.Duration) error {
	key := heartbeatKey(epoch)
	h.Version, h.Time, h.ID = formatVersion, time.Now().UTC(), rand.Text()
	if h.NeedsBase {
		h.Version = pointerVersion
	}
	r.shareListings(epoch, &h)
	data, err := json.Marshal(h)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	began := time.Now()
	err = r.once.Put(ctx, key, bytes.NewReader(append(data, '\n')))
	if err == nil || time.Since(began) < 3*WriteSpacing { // a request that was lost long ago delays no other
		r.noteWrite(key, time.Now())
	}
	return explainTimeout(r, err)
}

// Answer tells the owner of a claim that the primary has seen it and is stopping.
func (r *Replica) Answer(ctx context.Context, claim *Epoch) error {
	return r.putSpaced(ctx, answerKey(claim.Number), []byte{'\n'})
}

// Answered reports whether Answer was called.
func (r *Replica) Answered(ctx context.Context, claim *Epoch) bool {
	_, err := r.read(ctx, answerKey(claim.Number))
	return err == nil
}
