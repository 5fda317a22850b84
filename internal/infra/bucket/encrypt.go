package bucket

import (
	"context"
	"errors"
	"fmt"
	"io"
	"sync/atomic"

	"filippo.io/age"
)

// ErrUndecryptable means that an object was read, and is damaged or was encrypted for another key.
var ErrUndecryptable = errors.New("damaged, or encrypted for a key that the age identity file lacks")

// Encrypt returns b with age encryption for every key but those for which isPlain reports true.
// Listings show the sizes of the stored objects, which are a little larger than their contents.
func Encrypt(b Bucket, recipients []age.Recipient, identities []age.Identity, isPlain func(key string) bool) Bucket {
	return encrypted{b, recipients, identities, isPlain}
}

type encrypted struct {
	Bucket
	recipients []age.Recipient
	identities []age.Identity
	isPlain    func(key string) bool
}

func (e encrypted) Put(ctx context.Context, key string, body io.Reader) error {
	if e.isPlain(key) {
		return e.Bucket.Put(ctx, key, body)
	}
	size := sizeLimit(body)
	sealed, err := age.EncryptReader(body, e.recipients...)
	if err != nil {
		return fmt.Errorf("encrypt %s: %w", key, err)
	}
	const header, chunk, tag = 1 << 20, 64 << 10, 16
	return e.Bucket.Put(ctx, key, AtMost(sealed, header+size+size/chunk*tag))
}

func (e encrypted) Get(ctx context.Context, key string) (io.ReadCloser, error) {
	body, err := e.Bucket.Get(ctx, key)
	if err != nil || e.isPlain(key) {
		return body, err
	}
	size, counted := ctx.Value(storedSizeKey{}).(*atomic.Int64)
	if !counted {
		size = new(atomic.Int64)
	}
	return &decryption{identities: e.identities, stored: storedBody{ReadCloser: body, size: size}}, nil
}

type storedSizeKey struct{}

// CountEncrypted returns a context whose downloads add to size the bytes that they decrypt, as a listing counts them.
func CountEncrypted(ctx context.Context, size *atomic.Int64) context.Context {
	return context.WithValue(ctx, storedSizeKey{}, size)
}

// decryption is an object's contents. It reads nothing before its first Read, as any other body.
type decryption struct {
	identities []age.Identity
	stored     storedBody
	contents   io.Reader
}

func (d *decryption) Read(p []byte) (n int, err error) {
	if d.contents == nil {
		contents, err := age.Decrypt(&d.stored, d.identities...)
		if err != nil {
			return 0, d.explain(err)
		}
		d.contents = contents
	}
	n, err = d.contents.Read(p)
	if err == nil || err == io.EOF { //nolint:errorlint // only a bare EOF is the end of the object
		return n, err
	}
	return n, d.explain(err)
}

// explain tells a failed download from damage.
func (d *decryption) explain(err error) error {
	if d.stored.failure != nil {
		return d.stored.failure
	}
	return fmt.Errorf("%w (%.100q)", ErrUndecryptable, err.Error())
}

func (d *decryption) Close() error { return d.stored.Close() }

type storedBody struct {
	io.ReadCloser
	size    *atomic.Int64
	failure error
}

func (s *storedBody) Read(p []byte) (int, error) {
	n, err := s.ReadCloser.Read(p)
	s.size.Add(int64(n))
	if err != nil && err != io.EOF { //nolint:errorlint // as above
		s.failure = err
	}
	return n, err
}
