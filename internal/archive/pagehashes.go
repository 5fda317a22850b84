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
	"slices"

	"github.com/holdfast-db/holdfast/internal/archive/pagelist"
)

// Each backup has the hashes of the pages that it stores. They are not among its Files: a restore
// does not need them, and their loss only makes the next backup a full one.

const (
	hashesName     = "/page_hashes" + zstdSuffix
	hashesInfoName = "/page_hashes.json"
	hashKeyName    = "/page_key" + gzipSuffix + ageSuffix
)

type hashesInfo struct {
	Hashes File   `json:"hashes"`
	KeyID  string `json:"key_id,omitempty"`
	// Recipients identifies the age recipients. A chain has one set of them.
	Recipients string `json:"recipients,omitempty"`
	Parts      []Part `json:"parts,omitempty"`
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

// PutHashes stores the stream that write produces as the hashes of backup id. It returns the object's size.
func (a *Archive) PutHashes(ctx context.Context, id string, key HashKey, write func(io.Writer) ([]Part, error)) (int64, error) {
	_, extras := backupDirs(id)
	var parts []Part
	f, err := a.putStream(ctx, extras+hashesName, 1, func(w io.Writer) (err error) {
		parts, err = write(w)
		return err
	})
	if err == nil && len(key) > 0 && !isIncremental(id) {
		_, err = a.putCompressed(ctx, extras+hashKeyName, key)
	}
	if err == nil {
		err = putJSON(ctx, a, extras+hashesInfoName, hashesInfo{f, key.id(), a.recipientsID(), parts})
	}
	return f.Size, err
}

// ReadHashes fills an empty table with the hashes of all pages of b, and returns their key. An
// encrypted archive needs the secret that NewHashKey got for the chain, or the private key.
func (a *Archive) ReadHashes(ctx context.Context, b Backup, secret []byte, table *pagelist.Table) (HashKey, error) {
	key := a.NewHashKey(secret)
	for _, part := range b.Chain() {
		_, extras := backupDirs(part.ID)
		info, err := getJSON[hashesInfo](ctx, a, extras+hashesInfoName)
		switch {
		case IsDamage(err):
			return nil, fmt.Errorf("backup %s has no page hashes", part.ID)
		case err != nil:
			return nil, err
		case info.Recipients != a.recipientsID():
			return nil, fmt.Errorf("the encryption keys have changed since backup %s", part.ID)
		case info.KeyID != key.id() && len(a.identities) == 0:
			return nil, fmt.Errorf("another member took backup %s, and comparing its pages needs archive.age_identity_file", b.Full().ID)
		case info.KeyID != key.id():
			stored := File{Key: extrasDir + b.Full().ID + hashKeyName}
			if key, err = a.readDocument(ctx, stored); err != nil || info.KeyID != key.id() {
				return nil, cmp.Or(err, error(Corrupt(stored.Key, errChecksum)))
			}
		}
		if err := a.Read(ctx, info.Hashes, table.Add); err != nil {
			return nil, fmt.Errorf("read the page hashes of backup %s: %w", part.ID, err)
		}
	}
	return key, table.Check()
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
