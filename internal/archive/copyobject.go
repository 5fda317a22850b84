package archive

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"io"
	"math"
	"strings"

	"github.com/holdfast-db/holdfast/internal/infra/bucket"
)

// keep is the size under which an object of dst is never replaced.
const keep = math.MaxInt64

// addWAL adds the objects of a segment. A tail's key tells whether it has to be replaced.
func (s sizes) addWAL(e entry) {
	s.add(e.objects...)
	for _, t := range e.tails {
		switch t.size {
		case sizeMatches:
			s[t.key] = keep
		case sizeDiffers:
			delete(s, t.key)
		}
	}
}

// compareSizes checks one segment of both archives against the sizes that were uploaded, which
// needs no private key. It changes there so that only a damaged file of dst is replaced.
func (c *copier) compareSizes(ctx context.Context, own, theirs entry, there sizes) error {
	for _, t := range own.tails {
		if t.size == sizeDiffers {
			c.misSized[t.key] = true
		}
	}
	file, marker := own.fileAndMarker()
	copied, copiedMarker := theirs.fileAndMarker()
	if file.Key == "" || file.Key == copied.Key && file.Size == copied.Size {
		return nil
	}
	if file.Key == copied.Key {
		switch want, err := c.dst.uploadedSize(ctx, copiedMarker); {
		case err != nil:
			return err
		case want == copied.Size && want != 0:
			there[copied.Key] = keep
			return nil
		case want != 0:
			delete(there, copied.Key)
		}
	}
	want, err := c.src.uploadedSize(ctx, marker)
	if want != 0 && want != file.Size {
		c.misSized[file.Key] = true
	} else if copiedMarker.Size > 0 && file.Key == copied.Key {
		delete(there, copiedMarker.Key) // a second upload may have had another size
	}
	return err
}

// transferObject leaves out a corrupt object. A listing of dst then shows the damage, and the
// next copy tries again. That is no error, so that it does not hold up the later backups.
func (c *copier) transferObject(ctx context.Context, o bucket.Object) error {
	body, err := c.src.Bucket.Get(ctx, o.Key)
	if err != nil {
		return err
	}
	corrupt, err := c.put(ctx, o.Key, body)
	if corrupt {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.corrupt.add(o)
	}
	return errors.Join(err, body.Close())
}

func (c *copier) put(ctx context.Context, key string, body io.Reader) (corrupt bool, err error) {
	isWAL := strings.HasPrefix(key, walDir) || strings.HasPrefix(key, tailDir)
	name, compression := splitKey(key)
	switch want := c.files[key]; {
	case c.checks && want.SHA256 != "":
		r := &checkedFile{read: &meter{r: body, sum: sha256.New()}, want: want}
		if err := c.dst.Bucket.Put(ctx, key, r); !r.corrupt {
			return false, err
		}
		return true, nil
	case isWAL && compression == gzipSuffix && (c.checks || c.misSized[key] || strings.HasSuffix(name, ".history")):
		data, err := io.ReadAll(body)
		if err != nil {
			return false, err
		}
		switch err := c.src.decode(ctx, key, bytes.NewReader(data), 1, func(io.Reader) error { return nil }); {
		case IsDamage(err) || errors.Is(err, ErrEncrypted) && c.misSized[key]:
			return true, nil
		case err != nil && !errors.Is(err, ErrEncrypted):
			return false, err
		}
		body = bytes.NewReader(data)
	}
	return false, c.dst.Bucket.Put(ctx, key, body)
}

// checkedFile fails at the end of a file that has another checksum, which aborts its upload.
type checkedFile struct {
	read    *meter
	want    File
	corrupt bool
}

func (f *checkedFile) Read(p []byte) (int, error) {
	n, err := f.read.Read(p)
	if errors.Is(err, io.EOF) && f.read.file(f.want.Key) != f.want {
		f.corrupt = true
		return 0, Corrupt(f.want.Key, errors.New("it does not match its checksum"))
	}
	return n, err
}
