package archive

import (
	"bufio"
	"bytes"
	"cmp"
	"compress/bzip2"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"hash"
	"io"
	"path"
	"slices"
	"strings"
	"sync"

	"filippo.io/age"
	"github.com/klauspost/compress/gzip"
	"github.com/klauspost/compress/snappy"
	"github.com/klauspost/compress/zstd"

	"github.com/holdfast-db/holdfast/internal/infra/bucket"
)

const (
	gzipSuffix  = ".gz"
	zstdSuffix  = ".zst"
	ageSuffix   = ".age"
	maxDocument = 16 << 20 // bytes of a metadata object
)

var errChecksum = errors.New("checksum mismatch")

func checksum(data []byte) string {
	sum := sha256.Sum256(data)
	return hex.EncodeToString(sum[:])
}

// dataSuffix ends the key of every object that holds database contents.
func (a *Archive) dataSuffix() string {
	if len(a.recipients) > 0 {
		return gzipSuffix + ageSuffix
	}
	return gzipSuffix
}

// splitKey returns a key's file name without the suffixes for compression and
// encryption, and the former suffix.
func splitKey(key string) (name, compression string) {
	name = strings.TrimSuffix(path.Base(key), ageSuffix)
	if ext := path.Ext(name); slices.Contains([]string{gzipSuffix, ".bz2", ".snappy", zstdSuffix, ".lz4", ".xz"}, ext) {
		return strings.TrimSuffix(name, ext), ext
	}
	return name, ""
}

type nopCloser struct{ io.Writer }

func (nopCloser) Close() error { return nil }

func (a *Archive) encrypt(key string, w io.Writer) (io.WriteCloser, error) {
	if !strings.HasSuffix(key, ageSuffix) {
		return nopCloser{w}, nil
	}
	return age.Encrypt(w, a.recipients...)
}

var compressors = sync.Pool{New: func() any {
	w, _ := gzip.NewWriterLevel(nil, gzip.BestSpeed) // the level is valid
	return w
}}

// putCompressed stores data with gzip, and encrypted if the key says so. It returns the object's size.
func (a *Archive) putCompressed(ctx context.Context, key string, data []byte) (int64, error) {
	body, err := a.compress(key, data)
	if err != nil {
		return 0, err
	}
	size := int64(body.Len())
	return size, a.Bucket.Put(ctx, key, body)
}

func (a *Archive) compress(key string, data []byte) (*bytes.Buffer, error) {
	var body bytes.Buffer
	encrypted, err := a.encrypt(key, &body)
	if err != nil {
		return nil, err
	}
	w := compressors.Get().(*gzip.Writer)
	w.Reset(encrypted)
	_, err = w.Write(data)
	err = cmp.Or(err, w.Close(), encrypted.Close())
	w.Reset(io.Discard)
	compressors.Put(w)
	return &body, err
}

// File is a stored part of a base backup.
type File struct {
	Key    string `json:"key"`
	Size   int64  `json:"bytes"`
	SHA256 string `json:"sha256,omitempty"` // of the stored bytes; unknown for barman's backups
}

// meter counts and hashes a stream and remembers why it failed.
type meter struct {
	r    io.Reader
	sum  hash.Hash
	size int64
	err  error
}

func (m *meter) Read(p []byte) (int, error) {
	n, err := m.r.Read(p)
	m.sum.Write(p[:n])
	m.size += int64(n)
	if err != nil && err != io.EOF {
		m.err = err
	}
	return n, err
}

func (m *meter) file(key string) File { return File{key, m.size, hex.EncodeToString(m.sum.Sum(nil))} }

type readerFunc func([]byte) (int, error)

func (f readerFunc) Read(p []byte) (int, error) { return f(p) }

// Read passes the decrypted and decompressed contents of f to read, then checks
// the whole object. What read saw is trustworthy only if Read returns nil.
func (a *Archive) Read(ctx context.Context, f File, read func(io.Reader) error) error {
	return a.ReadParallel(ctx, f, 1, read)
}

// ReadParallel is Read with several CPUs for a file of a backup that zstd has compressed.
func (a *Archive) ReadParallel(ctx context.Context, f File, jobs int, read func(io.Reader) error) error {
	body, err := a.Bucket.Get(ctx, f.Key)
	if errors.Is(err, bucket.ErrNotFound) {
		return missing(f.Key)
	} else if err != nil {
		return err
	}
	defer func() { _ = body.Close() }()
	stored := &meter{r: body, sum: sha256.New()}
	err = a.decode(ctx, f.Key, bufio.NewReaderSize(stored, 64<<10), jobs, read)
	if f.SHA256 != "" && (err == nil || errors.Is(err, ErrEncrypted) && len(a.identities) > 0) {
		_, _ = io.Copy(io.Discard, stored) // stored.err keeps the error
		if stored.file(f.Key) != f {
			err = Corrupt(f.Key, errChecksum)
		}
	}
	return cmp.Or(ctx.Err(), stored.err, err)
}

func (a *Archive) decode(ctx context.Context, key string, r io.Reader, jobs int, read func(io.Reader) error) (err error) {
	if strings.HasSuffix(key, ageSuffix) {
		if len(a.identities) == 0 {
			return fmt.Errorf("%w: give the private key with --age-identity-file", ErrEncrypted)
		}
		if r, err = age.Decrypt(r, a.identities...); errors.As(err, new(*age.NoIdentityMatchError)) {
			return fmt.Errorf("%w, and no key in the age identity file opens %s: add the key that was in use then", ErrEncrypted, key)
		} else if err != nil {
			return Corrupt(key, err)
		}
	}
	if r, err = decompress(key, r, jobs); err != nil {
		return err
	}
	if z, ok := r.(*zstd.Decoder); ok {
		defer z.Close()
	}
	contents := readerFunc(func(p []byte) (int, error) {
		if err := ctx.Err(); err != nil {
			return 0, err
		}
		n, err := r.Read(p)
		if err != nil && err != io.EOF {
			return 0, Corrupt(key, err)
		}
		return n, err
	})
	if err := read(contents); err != nil {
		return err
	}
	_, err = io.Copy(io.Discard, contents)
	return err
}

func decompress(key string, r io.Reader, jobs int) (io.Reader, error) {
	switch _, compression := splitKey(key); compression {
	case "":
		return r, nil
	case gzipSuffix:
		z, err := gzip.NewReader(r)
		if err != nil {
			return nil, Corrupt(key, err)
		}
		return z, nil
	case ".bz2":
		return bzip2.NewReader(r), nil
	case ".snappy":
		return snappy.NewReader(r), nil
	case zstdSuffix:
		return zstd.NewReader(r, zstd.WithDecoderConcurrency(jobs), zstd.WithDecodeFramesConcurrently(frameSize), zstd.WithDecoderLowmem(false))
	default:
		return nil, fmt.Errorf("%s: %s compression is not supported: restore this archive with barman-cloud-restore", key, compression)
	}
}
