package archive

import (
	"cmp"
	"context"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"path"
	"slices"

	"github.com/holdfast-db/holdfast/internal/archive/pagelist"
	"github.com/holdfast-db/holdfast/internal/infra/bucket"
)

// Each backup has the hashes of the pages that it stores. They are not among its Files: a restore
// does not need them, and their loss only makes the next backup a full one.

// The page lists that describe a backup.
const (
	// HashesName has every file, and the hashes of the pages that the backup stores.
	HashesName = "page_hashes"
	// OutlineName has every file, and the hashes of all pages outside the main forks. An increment
	// that takes the changed pages from the WAL needs no more, so its cost does not follow the database's size.
	OutlineName = "outline"
)

const (
	hashesInfoName = "/page_hashes.json"
	hashKeyName    = "/page_key" + gzipSuffix + ageSuffix
)

// PageHashes describes a backup's page hashes.
type PageHashes struct {
	Hashes  File   `json:"hashes"`
	Outline File   `json:"outline,omitzero"`
	Parts   []Part `json:"parts,omitempty"`
	Origin  Origin `json:"origin,omitzero"`
}

// Origin has those facts about a backup's server that can change without any WAL.
type Origin struct {
	DataChecksums string `json:"data_checksums"` // the setting
	Member        string `json:"member,omitempty"`
	Incarnation   uint64 `json:"incarnation,string,omitempty"` // of the member's data directory
}

type hashesInfo struct {
	PageHashes
	KeyID string `json:"key_id,omitempty"`
	// Recipients identifies the age recipients. A chain has one set of them.
	Recipients string `json:"recipients,omitempty"`
}

// Part says that the next so many entries of a backup's hashes are in one of its tars or page lists.
type Part struct {
	Key     string `json:"key"`
	Entries int    `json:"entries"`
}

// HashKey is the key of a chain's page hashes, and empty unless the archive is encrypted. A writer
// without the private key must read the hashes, so they cannot be encrypted. With a key, they do
// not confirm a guess at a page's contents.
type HashKey []byte

func (k HashKey) id() string {
	if len(k) == 0 {
		return ""
	}
	return Digest(k)
}

// NewHashKey returns the key for a full backup. A writer that gives the same secret later gets the
// same key. Without a secret, the chain can be continued only with the private key.
func (a *Archive) NewHashKey(secret []byte) HashKey {
	if len(a.recipients) == 0 {
		return nil
	} else if len(secret) == 0 {
		secret = []byte(rand.Text())
	}
	mac := hmac.New(sha256.New, secret)
	mac.Write([]byte(a.recipientsID()))
	return mac.Sum(nil)
}

func (a *Archive) recipientsID() string {
	if len(a.recipientKeys) == 0 {
		return ""
	}
	return Digest(fmt.Append(nil, slices.Sorted(slices.Values(a.recipientKeys))))
}

// PutPageHashes records the uploaded page hashes of backup id, and their key.
func (a *Archive) PutPageHashes(ctx context.Context, id string, key HashKey, h PageHashes) error {
	_, extras := backupDirs(id)
	if len(key) > 0 && !isIncremental(id) {
		if _, err := a.putCompressed(ctx, extras+hashKeyName, key); err != nil {
			return err
		}
	}
	return putJSON(ctx, a, extras+hashesInfoName, hashesInfo{h, key.id(), a.recipientsID()})
}

// Parent is a backup on which an increment builds.
type Parent struct {
	Backup
	PageHashes
	Key HashKey

	archive *Archive
}

// OpenParent finds the page hashes of b and their key. An encrypted archive needs the secret that
// NewHashKey got for the chain, or the private key.
func (a *Archive) OpenParent(ctx context.Context, b Backup, secret []byte) (*Parent, error) {
	p := &Parent{Backup: b, Key: a.NewHashKey(secret), archive: a}
	for _, part := range b.Chain() {
		if !part.has(HashesName+zstdSuffix) || !part.has(path.Base(hashesInfoName)) {
			return nil, fmt.Errorf("the archive lacks the page hashes of backup %s", part.ID)
		}
	}
	info, err := p.readInfo(ctx, b.ID)
	switch {
	case err != nil:
		return nil, err
	case info.KeyID == p.Key.id():
	case len(a.identities) == 0:
		return nil, fmt.Errorf("another member took backup %s, and comparing its pages needs archive.age_identity_file", b.Full().ID)
	default:
		stored := File{Key: extrasDir + b.Full().ID + hashKeyName}
		if p.Key, err = a.readDocument(ctx, stored); err != nil || info.KeyID != p.Key.id() {
			return nil, cmp.Or(err, error(Corrupt(stored.Key, errChecksum)))
		}
	}
	p.PageHashes = info.PageHashes
	return p, nil
}

// has reports whether the listing showed an object of b with this name.
func (b Backup) has(name string) bool {
	return slices.ContainsFunc(b.objects, func(o bucket.Object) bool { return path.Base(o.Key) == name })
}

func (p *Parent) readInfo(ctx context.Context, id string) (hashesInfo, error) {
	_, extras := backupDirs(id)
	info, err := getJSON[hashesInfo](ctx, p.archive, extras+hashesInfoName)
	switch {
	case err != nil:
		return info, fmt.Errorf("read the page hashes of backup %s: %w", id, err)
	case info.Recipients != p.archive.recipientsID():
		return info, fmt.Errorf("the encryption keys have changed since backup %s", id)
	}
	return info, nil
}

// ReadOutline fills an empty table with the parent's OutlineName.
func (p *Parent) ReadOutline(ctx context.Context, table *pagelist.Table) error {
	if err := p.archive.Read(ctx, p.Outline, table.Add); err != nil {
		return fmt.Errorf("read the outline of backup %s: %w", p.ID, err)
	}
	return nil
}

// ReadHashes fills an empty table with the hashes of all the parent's pages.
func (p *Parent) ReadHashes(ctx context.Context, table *pagelist.Table) error {
	for _, part := range p.Chain() {
		info, err := p.readInfo(ctx, part.ID)
		if err != nil {
			return err
		}
		if info.KeyID != p.Key.id() {
			return fmt.Errorf("the page hashes of backup %s have another key than those of %s", part.ID, p.ID)
		}
		if err := p.archive.Read(ctx, info.Hashes, table.Add); err != nil {
			return fmt.Errorf("read the page hashes of backup %s: %w", part.ID, err)
		}
	}
	return table.Check()
}

// ErrNoHashes means that a backup's page hashes are missing or damaged. The backup may be intact.
var ErrNoHashes = errors.New("it has no usable page hashes")

func orNoHashes(err error) error {
	if IsDamage(err) || errors.Is(err, pagelist.ErrInvalid) {
		return fmt.Errorf("%w (%s)", ErrNoHashes, err.Error()) // not wrapped: it is no damage to the backup
	}
	return err
}

func (a *Archive) readHashesInfo(ctx context.Context, id string) (hashesInfo, error) {
	_, extras := backupDirs(id)
	info, err := getJSON[hashesInfo](ctx, a, extras+hashesInfoName)
	if IsDamage(err) || err == nil && len(info.Parts) == 0 {
		err = ErrNoHashes
	}
	return info, err
}

// ReadHashKey returns the key of the page hashes of b. An encrypted archive needs the private key.
func (a *Archive) ReadHashKey(ctx context.Context, b Backup) (key HashKey, err error) {
	info, err := a.readHashesInfo(ctx, b.ID)
	if err != nil || info.KeyID == "" {
		return nil, err
	}
	if key, err = a.readDocument(ctx, File{Key: extrasDir + b.Full().ID + hashKeyName}); err == nil && key.id() != info.KeyID {
		err = ErrNoHashes
	}
	return key, orNoHashes(err)
}

// WalkHashes visits each entry of one backup with the hashes of the pages that it stores, and the
// key of the object that has them. What visit saw is trustworthy only if WalkHashes returns nil.
func (a *Archive) WalkHashes(ctx context.Context, b Backup, visit func(object string, e pagelist.Entry, hashes pagelist.Source) error) error {
	info, err := a.readHashesInfo(ctx, b.ID)
	if err != nil {
		return err
	}
	return orNoHashes(a.Read(ctx, info.Hashes, func(r io.Reader) error {
		return pagelist.Read(r, pagelist.Hashes, func(e pagelist.Entry, hashes pagelist.Source) error {
			for len(info.Parts) > 0 && info.Parts[0].Entries <= 0 {
				info.Parts = info.Parts[1:]
			}
			if len(info.Parts) == 0 || !slices.ContainsFunc(b.Files, func(f File) bool { return f.Key == info.Parts[0].Key }) {
				return ErrNoHashes
			}
			info.Parts[0].Entries--
			return visit(info.Parts[0].Key, e, hashes)
		})
	}))
}
