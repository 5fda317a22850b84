// Package replica reads and writes the bucket of a SQLite database: epochs,
// claims, heartbeats and the listing of Litestream's files.
// internal/sqlite/FORMAT.md describes the layout.
package replica

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/holdfast-db/holdfast/internal/infra/bucket"
)

const (
	formatVersion = 1
	// directoryVersion is that of a directory's epochs, which earlier releases must refuse.
	directoryVersion = 2
	// encryptedVersion is that of an encrypted replica's epochs, for the same reason.
	encryptedVersion = 3
	// pointerVersion is that of a heartbeat while its epoch has a pointer to a base.
	pointerVersion = 2
	maxRecordSize  = 1 << 20

	controlDir  = "holdfast/"
	epochsDir   = controlDir + "epochs/"
	outcomesDir = controlDir + "outcomes/"
	latestKey   = controlDir + "latest"
)

// Errors that callers tell apart with errors.Is.
var (
	ErrEmpty     = errors.New("nothing to restore")
	ErrFormat    = errors.New("not a supported SQLite replica")
	ErrDamaged   = errors.New("the replica is damaged")
	ErrClaimLost = errors.New("another host won the promotion")
)

// Replica is the bucket prefix of one database.
type Replica struct {
	bucket.Bucket
	Layout Layout // History fails if the bucket has another one

	once      bucket.Bucket // never repeats a request
	plain     bucket.Bucket // for large objects
	directory bool          // Litestream names its levels differently in a directory
	keys      *keyring      // nil unless it is encrypted

	root   *Replica // itself, unless it holds the streams of an epoch
	epoch  uint64   // of those streams
	prefix string   // of its keys in root

	indexed atomic.Bool // see IndexIfAged

	mu              sync.Mutex
	written         map[string]time.Time // recently, by key
	abandoned       map[uint64]*Epoch
	current         knownEpoch        // the last one that History found started
	held            Epoch             // this process's claim, until it sends the outcome
	firstEpoch      uint64            // of the last listing
	firstIncrements map[string]uint64 // by the directory of an epoch or a stream
	inIndex         map[string]time.Time
}

// knownEpoch is a started epoch. That never changes, so it is read again only if the object of its claim has.
type knownEpoch struct {
	Epoch
	object bucket.Object
}

// New returns the replica in an S3 bucket.
func New(b bucket.Bucket) *Replica {
	r := &Replica{
		Bucket: impatient{b, new(atomic.Int64)}, once: bucket.Once(b), plain: b,
		written: map[string]time.Time{}, abandoned: map[uint64]*Epoch{}, firstIncrements: map[string]uint64{}, inIndex: map[string]time.Time{},
	}
	r.root = r
	return r
}

// Open returns the plain replica that o names. It sends no request.
func Open(ctx context.Context, o bucket.Options) (*Replica, error) { return OpenWith(ctx, o, Keys{}) }

// OpenWith is Open for a replica that may be encrypted. History fails if the keys do not fit it.
func OpenWith(ctx context.Context, o bucket.Options, keys Keys) (*Replica, error) {
	ring, err := keys.parse()
	if err != nil {
		return nil, err
	}
	b, err := bucket.Open(ctx, o)
	if err != nil {
		return nil, err
	}
	if ring != nil {
		b = bucket.Encrypt(b, ring.recipients, ring.identities, staysPlain)
	}
	r := New(b)
	r.keys = ring
	r.directory = o.Directory() != ""
	if r.directory {
		r.Bucket = b // file operations cannot be interrupted
	}
	return r, nil
}

// Position is a state of the database. TXIDs start at 1 in an epoch without a base.
type Position struct {
	Epoch uint64 `json:"epoch"`
	TXID  uint64 `json:"txid"`
}

// Owner identifies the holder of an epoch.
type Owner struct {
	Host     string `json:"host"`
	Node     string `json:"node"`     // survives a reboot, but also a copy of the state directory
	Instance string `json:"instance"` // survives neither
}

// Epoch is the tenure of one primary. Epoch 0 is a plain Litestream replica and has no record.
type Epoch struct {
	Version  int    `json:"version"`
	Database string `json:"database"`
	Number   uint64 `json:"epoch"`
	Owner
	Claimed time.Time `json:"claimed_at"`
	Started time.Time `json:"started_at,omitzero"`
	Parent  *Position `json:"parent,omitempty"` // later uploads to that epoch are not part of the history

	Directory bool      `json:"directory,omitempty"`
	KeyCheck  []byte    `json:"key_check,omitempty"`   // an empty age message, if the replica is encrypted
	Forced    bool      `json:"forced,omitempty"`      // its first snapshot need not continue the parent
	Abandoned time.Time `json:"abandoned_at,omitzero"` // the owner will never start it, so it fences nobody
}

// History is the list of epochs at one moment.
type History struct {
	Numbers []uint64
	Newest  *Epoch // the highest claim that stands; nil for an empty prefix
	Current *Epoch // the highest epoch that has started; nil if none has
}

// Dir returns the directory of an epoch's Litestream replica, with a final slash.
func Dir(epoch uint64) string {
	if epoch == 0 {
		return ""
	}
	return fmt.Sprintf("epoch-%010d/", epoch)
}

func epochKey(n uint64) string { return fmt.Sprintf("%s%010d.json", epochsDir, n) }

// outcomeKey is written once, when the epoch starts or is abandoned.
func outcomeKey(n uint64) string { return fmt.Sprintf("%s%010d.json", outcomesDir, n) }

// Numbers lists the claimed epochs in ascending order.
func (r *Replica) Numbers(ctx context.Context) ([]uint64, error) {
	claims, err := r.listClaims(ctx)
	return slices.Sorted(maps.Keys(claims)), err
}

// listClaims skips the epochs that had expired at the last listing, unless that leaves none.
func (r *Replica) listClaims(ctx context.Context) (map[uint64]bucket.Object, error) {
	r.mu.Lock()
	first, after := r.firstEpoch, ""
	r.mu.Unlock()
	if first > 1 {
		after = strings.TrimSuffix(epochKey(first), ".json")
	}
	objects, err := r.List(ctx, epochsDir, after)
	if err == nil && len(objects) == 0 && after != "" {
		objects, err = r.List(ctx, epochsDir, "")
	}
	claims := map[uint64]bucket.Object{}
	for _, o := range objects {
		n, _ := strconv.ParseUint(strings.TrimSuffix(strings.TrimPrefix(o.Key, epochsDir), ".json"), 10, 32)
		if n > 0 && o.Key == epochKey(n) {
			claims[n] = o
		}
	}
	if len(claims) > 0 {
		r.mu.Lock()
		r.firstEpoch = slices.Min(slices.Collect(maps.Keys(claims)))
		r.mu.Unlock()
	}
	return claims, err
}

// Epoch reads the record of an epoch.
func (r *Replica) Epoch(ctx context.Context, n uint64) (*Epoch, error) {
	if n == 0 {
		return &Epoch{Owner: Owner{Host: "plain Litestream"}}, nil
	}
	r.mu.Lock()
	known := r.abandoned[n]
	r.mu.Unlock()
	if known != nil {
		return known, nil
	}
	e, err := readRecord[Epoch](ctx, r, epochKey(n))
	if err != nil {
		return nil, err
	}
	if e.Started.IsZero() {
		if outcome, err := readRecord[Epoch](ctx, r, outcomeKey(n)); err == nil {
			e = outcome
		} else if !errors.Is(err, bucket.ErrNotFound) {
			return nil, err
		}
	}
	if !e.Abandoned.IsZero() {
		r.mu.Lock()
		r.abandoned[n] = &e
		r.mu.Unlock()
	}
	if e.Number != n || e.Database == "" || e.Parent != nil && e.Parent.Epoch >= n {
		return nil, fmt.Errorf("%w: %s/%s is inconsistent", ErrDamaged, r.URL(), epochKey(n))
	}
	return &e, nil
}

// History reads the epochs from the newest back to the current one.
func (r *Replica) History(ctx context.Context) (History, error) {
	h, err := r.history(ctx)
	if err == nil {
		err = cmp.Or(r.checkLayout(h.Newest), r.checkKeys(h.Newest))
	}
	return h, err
}

func (r *Replica) history(ctx context.Context) (h History, err error) {
	claims, err := r.listClaims(ctx)
	if err != nil {
		return h, err
	}
	h.Numbers = slices.Sorted(maps.Keys(claims))
	for _, n := range slices.Backward(h.Numbers) {
		e, err := r.listedEpoch(ctx, n, claims[n])
		if err != nil {
			return h, err
		}
		if h.Newest == nil && e.Abandoned.IsZero() {
			h.Newest = e
		}
		if !e.Started.IsZero() {
			h.Current = e
			return h, nil
		}
	}
	plain, err := r.Files(ctx, 0)
	if err == nil && len(plain) > 0 {
		h.Current, err = r.Epoch(ctx, 0)
		if h.Newest == nil {
			h.Newest = h.Current
		}
	}
	return h, err
}

// listedEpoch is Epoch without a request where the listing shows that none is needed.
func (r *Replica) listedEpoch(ctx context.Context, n uint64, object bucket.Object) (*Epoch, error) {
	r.mu.Lock()
	known, held := r.current, r.held
	r.mu.Unlock()
	if held.Number == n {
		return &held, nil
	}
	if known.object.Key == object.Key && known.object.Size == object.Size && known.object.Modified.Equal(object.Modified) {
		return &known.Epoch, nil
	}
	e, err := r.Epoch(ctx, n)
	if err == nil && !e.Started.IsZero() {
		r.mu.Lock()
		r.current = knownEpoch{*e, object}
		r.mu.Unlock()
	}
	return e, err
}

func (r *Replica) hold(claim Epoch) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.held = claim
}

// CheckUnused refuses a prefix that has no epochs but holds other data.
func (r *Replica) CheckUnused(ctx context.Context) error {
	objects, err := r.List(ctx, "", "")
	for _, o := range objects {
		if strings.HasPrefix(o.Key, "generations/") {
			return fmt.Errorf("%s is %w: Litestream 0.3 wrote it; use `litestream restore`, and replicate to a new URL", r.URL(), ErrFormat)
		}
		if strings.HasPrefix(o.Key, "epoch-") {
			return fmt.Errorf("%w: %s holds %q but no epoch records; check its mount or lifecycle rules, or replicate to a new URL with --force", ErrDamaged, r.URL(), o.Key)
		}
		if strings.HasSuffix(o.Key, ".ltx") && !strings.Contains(o.Key, "/epoch-") {
			return fmt.Errorf("%s is %w: it holds Litestream's replicas of several databases, such as %q; keep it for `litestream restore`, and replicate to a new URL", r.URL(), ErrFormat, o.Key)
		}
		if !strings.HasPrefix(o.Key, controlDir) {
			return fmt.Errorf("%s is %w and already holds %q: give each database a prefix of its own", r.URL(), ErrFormat, o.Key)
		}
	}
	return err
}

// Start makes a claimed epoch the current one, continuing from parent.
func (r *Replica) Start(ctx context.Context, e *Epoch, parent *Position) error {
	r.hold(Epoch{})
	e.Started, e.Parent = time.Now().UTC(), parent
	return writeRecord(ctx, r, outcomeKey(e.Number), e)
}

// Abandon withdraws a claim for which Start was never called, so that the old primary can continue its epoch.
func (r *Replica) Abandon(ctx context.Context, e *Epoch) error {
	r.hold(Epoch{})
	e.Abandoned = time.Now().UTC()
	return writeRecord(ctx, r, outcomeKey(e.Number), e)
}

// RepairClaim replaces a claim that is damaged or lacks the start of e. Readers then need no outcome record.
func (r *Replica) RepairClaim(ctx context.Context, e *Epoch) error {
	if claim, err := readRecord[Epoch](ctx, r, epochKey(e.Number)); err == nil && !claim.Started.IsZero() {
		return nil
	} else if err != nil && !errors.Is(err, ErrDamaged) {
		return err
	}
	return writeRecord(ctx, r, epochKey(e.Number), e)
}

// LastWriter returns the newest epoch in e's history in which an application may have run.
func (r *Replica) LastWriter(ctx context.Context, e *Epoch) (*Epoch, Heartbeat, error) {
	for {
		beat, err := r.Heartbeat(ctx, e)
		if err != nil || beat.State != Starting || e.Parent == nil {
			return e, beat, err
		}
		parent, err := r.Epoch(ctx, e.Parent.Epoch)
		if errors.Is(err, bucket.ErrNotFound) { // expired, which only an epoch that has run allows
			return e, beat, nil
		} else if err != nil {
			return nil, beat, err
		}
		e = parent
	}
}

// Hint returns a value that changes with each claim. It is cheaper to poll than
// Numbers, but a crash can leave it out of date.
func (r *Replica) Hint(ctx context.Context) (string, error) {
	data, err := r.read(ctx, latestKey)
	if errors.Is(err, bucket.ErrNotFound) {
		return "", nil
	}
	return string(data), err
}

// Successor returns the newest epoch after e that another instance has claimed, or nil.
func (r *Replica) Successor(ctx context.Context, e *Epoch) (next *Epoch, err error) {
	numbers, err := r.Numbers(ctx)
	if err != nil {
		return nil, err
	}
	for _, n := range slices.Backward(numbers) {
		if n == e.Number {
			return nil, nil
		} else if n < e.Number {
			break
		}
		if next, err = r.Epoch(ctx, n); err != nil || next.Instance != e.Instance && next.Abandoned.IsZero() {
			return next, err
		}
	}
	return nil, fmt.Errorf("%w: %s/%s is missing", ErrDamaged, r.URL(), epochKey(e.Number))
}

func (r *Replica) read(ctx context.Context, key string) (data []byte, err error) {
	err = r.Download(ctx, key, func(body io.Reader) (err error) {
		data, err = io.ReadAll(io.LimitReader(body, maxRecordSize))
		return err
	})
	return data, err
}

type record interface {
	Epoch | Heartbeat | Report | Notifier | Standby | Base
}

func readRecord[T record](ctx context.Context, r *Replica, key string) (record T, err error) {
	data, err := r.read(ctx, key)
	if err != nil {
		return record, err
	}
	var header struct {
		Version   int
		Directory bool
		NeedsBase bool   `json:"linked"`
		KeyCheck  []byte `json:"key_check"`
	}
	err, newest := json.Unmarshal(data, &header), formatVersion
	switch {
	case header.KeyCheck != nil:
		newest = encryptedVersion
	case header.Directory:
		newest = directoryVersion
	case header.NeedsBase:
		newest = pointerVersion
	}
	if err == nil && header.Version > newest {
		return record, fmt.Errorf("%s is %w: it has format version %d; upgrade holdfast", r.URL(), ErrFormat, header.Version)
	}
	if header.Version < 1 || json.Unmarshal(data, &record) != nil {
		return record, fmt.Errorf("%w: %s/%s is not a valid record", ErrDamaged, r.URL(), key)
	}
	return record, nil
}

func writeRecord[T record](ctx context.Context, r *Replica, key string, record *T) error {
	data, err := json.Marshal(record)
	if err != nil {
		return err
	}
	return r.putSpaced(ctx, key, append(data, '\n'))
}
