// Package archive reads and writes one cluster's backups and WAL in a bucket,
// in barman-cloud's layout. DESIGN.md explains the rules, and
// internal/archive/FORMAT.md the objects.
package archive

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"sync"
	"time"

	"filippo.io/age"

	"github.com/holdfast-db/holdfast/internal/archive/archiveapi"
	"github.com/holdfast-db/holdfast/internal/infra/bucket"
)

// Options locates an archive. node.yaml and the command line both fill it.
type Options struct {
	bucket.Options `yaml:",inline"`

	// AgeRecipients are age public keys. With any, WAL and tars are encrypted.
	AgeRecipients []string `yaml:"age_recipients,omitempty"`
	// AgeIdentityFile holds the private keys. Only reading data needs it.
	AgeIdentityFile string `yaml:"age_identity_file,omitempty"`
	// AgeIdentity is the content of such a file, and takes its place.
	AgeIdentity []byte `yaml:"-"`
	// AsOf, if set, reads a versioned bucket as it was at that time.
	AsOf time.Time `yaml:"-"`
}

// Validate checks the options without any I/O.
func (o Options) Validate() error {
	_, err := o.recipients()
	return cmp.Or(o.Options.Validate(), err)
}

func (o Options) recipients() ([]age.Recipient, error) {
	parsed, err := bucket.ParseRecipients(o.AgeRecipients)
	if err != nil {
		return nil, fmt.Errorf("invalid age recipient: %w", err)
	}
	return parsed, nil
}

// Archive is the part of a bucket under URL/CLUSTER. It is safe for concurrent use.
type Archive struct {
	Cluster string
	Bucket  bucket.Bucket
	// MayStart, if set, can keep a writer from starting an archive in an empty prefix. That may be
	// the mount point of the real one.
	MayStart func(context.Context) error

	asOf          time.Time
	parent        bucket.Bucket // has the archives of the other major versions
	recipients    []age.Recipient
	recipientKeys []string // as configured
	identities    []age.Identity
	page          int // replaces the default of pageSize in tests
}

// Open returns the archive of the named cluster under o.URL. It sends no request.
func Open(ctx context.Context, o Options, name string) (*Archive, error) {
	b, err := bucket.Open(ctx, o.Options)
	if !o.AsOf.IsZero() {
		b, err = bucket.OpenAsOf(ctx, o.Options, o.AsOf)
	}
	if err != nil {
		return nil, err
	}
	a := &Archive{Cluster: name, Bucket: bucket.Sub(b, name), asOf: o.AsOf, parent: b, recipientKeys: o.AgeRecipients}
	if a.recipients, err = o.recipients(); err != nil {
		return nil, err
	}
	keys := o.AgeIdentity
	if keys == nil && o.AgeIdentityFile != "" {
		if keys, err = bucket.ReadAgeIdentity(o.AgeIdentityFile); err != nil {
			return nil, err
		}
	}
	if keys != nil {
		if a.identities, err = age.ParseIdentities(bytes.NewReader(keys)); err != nil {
			return nil, errors.New("the age identity is invalid")
		}
	}
	return a, nil
}

// OpenURL is Open for an o.URL that ends in the cluster's name.
func OpenURL(ctx context.Context, o Options) (*Archive, error) {
	parent, name, err := o.Split()
	if err != nil {
		return nil, err
	}
	if name == "" {
		return nil, fmt.Errorf("%s names no cluster: add the cluster's name, as in s3://bucket/prefix/shop", o.URL)
	}
	o.Options = parent
	return Open(ctx, o, name)
}

// URL is URL/CLUSTER.
func (a *Archive) URL() string { return a.Bucket.URL() }

// Errors that callers tell apart with errors.Is.
var (
	ErrNoArchive    = errors.New("no archive found")
	ErrNoBackup     = errors.New("no usable base backup")
	ErrOtherCluster = errors.New("the archive belongs to another cluster")
	ErrEncrypted    = errors.New("the archive is encrypted")
)

// DamageError names an object that is missing or corrupt. A request that fails
// is never a DamageError.
type DamageError struct {
	Key    string `json:"key"` // relative to URL/CLUSTER
	Reason string `json:"reason"`
}

func (e *DamageError) Error() string { return "archive object " + e.Key + " is " + e.Reason }

const reasonMissing = "missing"

// Is makes a missing object match bucket.ErrNotFound.
func (e *DamageError) Is(target error) bool {
	return target == bucket.ErrNotFound && e.Reason == reasonMissing
}

// IsDamage reports whether err wraps a DamageError.
func IsDamage(err error) bool { return errors.As(err, new(*DamageError)) }

func missing(key string) *DamageError { return &DamageError{key, reasonMissing} }

// Corrupt returns the error for an object with invalid contents.
func Corrupt(key string, cause error) *DamageError {
	return &DamageError{key, "corrupt: " + cause.Error()}
}

// ProgressFunc receives progress often, and possibly from several goroutines.
type ProgressFunc func(archiveapi.Progress)

// Report calls f unless it is nil.
func (f ProgressFunc) Report(phase string, done, total int64) {
	if f != nil {
		f(archiveapi.Progress{Phase: phase, Done: done, Total: total})
	}
}

// Timed returns a function that adds the time left, at the pace of the phase so far, and calls f.
func (f ProgressFunc) Timed(now func() time.Time) ProgressFunc {
	var mu sync.Mutex
	var first archiveapi.Progress
	var began time.Time
	return func(p archiveapi.Progress) {
		mu.Lock()
		if p.Total > 0 && p.Phase != first.Phase {
			first, began = p, now()
		}
		if spent := now().Sub(began); p.Done < p.Total && p.Done > first.Done && spent >= time.Second {
			p.SecondsLeft = int64(math.Ceil(spent.Seconds() * float64(p.Total-p.Done) / float64(p.Done-first.Done)))
		}
		mu.Unlock()
		f(p)
	}
}

// GCPercent suits a process that only takes or restores a backup. Its heap is mostly buffers without
// pointers, so frequent collections cost little, and save a third of its memory.
const GCPercent = 20

// DefaultWait is how long a backup, restore or copy waits for a bucket that is down or throttling.
const DefaultWait = 5 * time.Minute

// WaitOutOutages returns a context in which each request waits up to limit for the bucket, and
// reports that to f. A limit of 0 is DefaultWait, and a negative one does not wait.
func (f ProgressFunc) WaitOutOutages(ctx context.Context, limit time.Duration) context.Context {
	return bucket.WaitOutOutages(ctx, cmp.Or(limit, DefaultWait), func(o bucket.Outage) {
		f.Report(fmt.Sprintf("waiting for the bucket, %s of %s so far: %v", o.Waited.Round(time.Second), o.Limit, o.Cause), 0, 0)
	})
}
