package archive

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
)

const identityKey = "holdfast/identity.json"

// Identity says whose archive this is.
type Identity struct {
	SystemID    uint64 `json:"system_id,string"`
	SegmentSize uint64 `json:"wal_segment_bytes"`
	// Owner tells a cluster from its restored copies, which keep the system
	// identifier. It is compared only when both sides have one.
	Owner     string `json:"owner,omitempty"`
	Encrypted bool   `json:"encrypted"` // set by Claim
}

func (id Identity) segmentSize() xlog.LSN { return xlog.LSN(id.SegmentSize) }

// ReadIdentity returns the archive's identity. If its record is missing or corrupt,
// it comes from the newest backup or segment. An empty prefix is ErrNoArchive.
func (a *Archive) ReadIdentity(ctx context.Context) (Identity, error) {
	id, _, err := a.readIdentity(ctx)
	return id, err
}

// requireIdentity is ReadIdentity for a caller that expects an archive. If there is none, the
// error says whether the bucket has old versions of one.
func (a *Archive) requireIdentity(ctx context.Context) (Identity, error) {
	id, err := a.ReadIdentity(ctx)
	if !errors.Is(err, ErrNoArchive) {
		return id, err
	}
	if !a.asOf.IsZero() {
		return id, fmt.Errorf("%w at %s as of %s: check the URL and the time. The store must keep versions with their original times; see docs/reference/backups.md#buckets-with-versions",
			ErrNoArchive, a.URL(), a.asOf.Format(time.RFC3339))
	}
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	deleted, versionsErr := bucket.HasOldVersions(ctx, a.Bucket, "")
	switch {
	case versionsErr != nil:
		return id, fmt.Errorf("%w. If its objects were deleted, a bucket with versions may still have them: see docs/reference/backups.md#buckets-with-versions", err)
	case deleted:
		return id, fmt.Errorf("%w at %s: its objects were deleted, but the bucket has old versions of them.\nTo read those, add %s to `holdfast backup list`, `restore` or `backup copy`",
			ErrNoArchive, a.URL(), a.asOfFlag(ctx))
	}
	return id, err
}

// asOfFlag names the moment at which the archive was deleted.
func (a *Archive) asOfFlag(ctx context.Context) string {
	deleted, _ := bucket.DeletedAt(ctx, a.Bucket, identityKey)
	if deleted.IsZero() {
		return "--as-of TIME, with the time of the deletion,"
	}
	return "--as-of " + deleted.UTC().Add(time.Second).Format(time.RFC3339)
}

func (a *Archive) readIdentity(ctx context.Context) (id Identity, stored bool, err error) {
	id, err = getJSON[Identity](ctx, a, identityKey)
	if err == nil && !wal.ValidSegmentSize(id.SegmentSize) {
		err = Corrupt(identityKey, errors.New("invalid WAL segment size"))
	}
	if !IsDamage(err) {
		return id, true, err
	}
	id, inferErr := a.inferIdentity(ctx)
	switch {
	case errors.Is(inferErr, ErrNoArchive) && !errors.Is(err, bucket.ErrNotFound):
		return id, true, fmt.Errorf("%w, and no backup can replace it: delete it", err)
	case inferErr == nil && !wal.ValidSegmentSize(id.SegmentSize):
		return id, false, Corrupt(identityKey, errors.New("invalid WAL segment size"))
	}
	return id, false, inferErr
}

func (a *Archive) inferIdentity(ctx context.Context) (id Identity, err error) {
	backups, _, err := a.loadBackups(ctx, "")
	if err != nil {
		return id, err
	}
	for _, b := range slices.Backward(backups) {
		if b.Damage == nil {
			return Identity{SystemID: b.SystemID, SegmentSize: b.SegmentSize, Encrypted: strings.HasSuffix(b.Files[0].Key, ageSuffix)}, nil
		}
	}
	objects, err := a.Bucket.List(ctx, walDir, "")
	if err != nil {
		return id, err
	}
	for _, o := range slices.Backward(objects) {
		if name, _ := splitKey(o.Key); len(name) == segmentNameLength && !strings.HasSuffix(o.Key, ageSuffix) {
			var header struct {
				_           [24]byte
				SystemID    uint64
				SegmentSize uint32
			}
			err := a.Read(ctx, File{Key: o.Key}, func(r io.Reader) error { return binary.Read(r, binary.LittleEndian, &header) })
			return Identity{SystemID: header.SystemID, SegmentSize: uint64(header.SegmentSize)}, err
		}
	}
	return id, fmt.Errorf("%w at %s: check the URL, which must end in the cluster's name", ErrNoArchive, a.URL())
}

// Claim checks that the archive is empty or belongs to id, and records id.
// Every writer calls it first. Normally it costs one GET. It reports whether it
// had to create the record.
func (a *Archive) Claim(ctx context.Context, id Identity) (created bool, err error) {
	id.Encrypted = len(a.recipients) > 0
	return a.claim(ctx, id)
}

// checkStart asks a.MayStart before a claim on a prefix that has no backup either.
func (a *Archive) checkStart(ctx context.Context) error {
	if a.MayStart == nil {
		return nil
	}
	if backups, _, err := a.loadBackups(ctx, ""); err != nil || len(backups) > 0 {
		return err
	}
	return a.MayStart(ctx)
}

func (a *Archive) claim(ctx context.Context, id Identity) (created bool, err error) {
	const advice = "use another archive URL or cluster name"
	if id.SystemID == 0 || !wal.ValidSegmentSize(id.SegmentSize) {
		return false, fmt.Errorf("invalid archive identity %+v", id)
	}
	have, stored, err := a.readIdentity(ctx)
	id.Owner = cmp.Or(id.Owner, have.Owner)
	switch {
	case errors.Is(err, ErrNoArchive):
	case err != nil:
		return false, err
	case have.SystemID != id.SystemID:
		return false, fmt.Errorf("%s: %w (system identifier %d, not %d): %s", a.URL(), ErrOtherCluster, have.SystemID, id.SystemID, advice)
	case have.Owner != "" && have.Owner != id.Owner:
		return false, fmt.Errorf("%s: %w, or this cluster's CA was replaced: the database is the same, but the CA is not. "+
			"Bring back the original CA (with Helm, the Secret NAME-ca), or %s; the old backups can still be restored", a.URL(), ErrOtherCluster, advice)
	case have.SegmentSize != id.SegmentSize:
		return false, fmt.Errorf("%s: %w (another copy of this database): %s", a.URL(), ErrOtherCluster, advice)
	case have.Encrypted && !id.Encrypted:
		return false, fmt.Errorf("%s: %w, but no age recipient is configured: set age_recipients, or %s", a.URL(), ErrEncrypted, advice)
	case stored && have == id:
		return false, nil
	}
	if !stored {
		if err := a.checkStart(ctx); err != nil {
			return false, err
		}
	}
	return !stored, putJSON(ctx, a, identityKey, id)
}
