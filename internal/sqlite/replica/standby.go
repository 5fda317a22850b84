package replica

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/infra/bucket"
)

const (
	standbysDir = controlDir + "standbys/"
	logsDir     = controlDir + "logs/"
)

// LinkVersion is that of the stream between the hosts. Hosts of different versions do not stream to each other.
const LinkVersion = 2

// ErrOldPrimary is the reason why no standby of a primary with an earlier LinkVersion is ready.
var ErrOldPrimary = errors.New("the primary runs holdfast 1.1 or earlier, so nothing proves that a standby has its commits: upgrade it")

// Link is the part of a heartbeat that describes the primary's link to a standby.
type Link struct {
	Version   int      `json:"version,omitempty"` // LinkVersion; 1.1 leaves it out
	Addresses []string `json:"addresses"`
	Key       string   `json:"key"` // the SHA-256 of the primary's public key

	// Lease is the time for which a renewal in the bucket lets the application run.
	Lease float64 `json:"lease_seconds,omitempty"`
	// Renewal is the time for which an answer of the named standby lets the application run.
	Renewal float64 `json:"renewal_seconds,omitempty"`

	Standby     Standby `json:"standby,omitzero"`      // for display; only the newest record binds
	Confirmed   uint64  `json:"confirmed,omitempty"`   // that standby has flushed its log at least up to this record
	Unprotected string  `json:"unprotected,omitempty"` // why the application's commits cannot wait for a standby
	Ungated     uint64  `json:"ungated_commits,omitempty"`
}

// IsOutdated reports whether the primary has an earlier LinkVersion, or no link. l may be nil.
func (l *Link) IsOutdated() bool { return l == nil || l.Version < LinkVersion }

// Standby is a primary's record of the standby to which it streams. The zero Standby names none.
type Standby struct {
	Version int    `json:"version,omitempty"`
	Host    string `json:"host,omitempty"`
	Node    string `json:"node,omitempty"`
	Log     string `json:"log,omitempty"`     // the ID of that host's commit log, which an emptied disk lacks
	Current bool   `json:"current,omitempty"` // that log and the bucket have every acknowledged commit of the application
}

func standbyKey(instance string, sequence time.Duration) string {
	return fmt.Sprintf("%s%s/%020d.json", standbysDir, instance, sequence)
}

// WriteStandby stores a record of the primary that runs as instance. Each record has a key of its own,
// so a delayed request cannot hide a later one. sequence must grow.
func (r *Replica) WriteStandby(ctx context.Context, instance string, sequence time.Duration, s Standby) error {
	s.Version = formatVersion
	return writeRecord(ctx, r, standbyKey(instance, sequence), &s)
}

// Standby reads the newest record of the primary of e.
func (r *Replica) Standby(ctx context.Context, e *Epoch) (s Standby, err error) {
	if e.Instance == "" {
		return s, nil
	}
	for range 3 { // the primary deletes a record after it has stored the next one
		var records []bucket.Object
		if records, err = r.List(ctx, standbysDir+e.Instance+"/", ""); err != nil || len(records) == 0 {
			return s, err
		}
		if s, err = readRecord[Standby](ctx, r, records[len(records)-1].Key); !errors.Is(err, bucket.ErrNotFound) {
			break
		}
	}
	s.Version = 0
	return s, err
}

// DeleteStandbys deletes the records of an instance before the one with that sequence number.
func (r *Replica) DeleteStandbys(ctx context.Context, instance string, sequence time.Duration) error {
	return r.deleteWhere(ctx, standbysDir+instance+"/", func(o bucket.Object) bool { return o.Key < standbyKey(instance, sequence) })
}

// pruneStandbys deletes the records and logs of the primaries before current. The margin is for the store's clock.
func (r *Replica) pruneStandbys(ctx context.Context, current *Epoch, cutoff time.Time) error {
	const margin = time.Hour
	expired := func(o bucket.Object) bool {
		old := o.Modified.Add(margin)
		return old.Before(cutoff) && old.Before(current.Started) && !strings.HasPrefix(o.Key, standbysDir+current.Instance+"/")
	}
	if err := r.deleteWhere(ctx, standbysDir, expired); err != nil {
		return err
	}
	return r.deleteWhere(ctx, logsDir, expired)
}

// StoreLog stores the commit log of a standby that will never confirm another commit to it.
func (r *Replica) StoreLog(ctx context.Context, id string, log io.Reader) error {
	return r.plain.Put(ctx, logsDir+id, log)
}

// LogURL returns where StoreLog puts a log.
func (r *Replica) LogURL(id string) string { return r.URL() + "/" + logsDir + id }

// HasLog reports whether StoreLog has succeeded.
func (r *Replica) HasLog(ctx context.Context, id string) (bool, error) {
	logs, err := r.List(ctx, logsDir+id, "")
	return len(logs) > 0, err
}

// FetchLog copies a stored log.
func (r *Replica) FetchLog(ctx context.Context, id string, to io.Writer) error {
	body, err := r.plain.Get(ctx, logsDir+id)
	if err != nil {
		return err
	}
	defer func() { _ = body.Close() }()
	_, err = io.Copy(to, body)
	return err
}
