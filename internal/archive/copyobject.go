package archive

import (
	"bytes"
	"compress/gzip"
	"context"
	"crypto/sha256"
	"errors"
	"io"
	"strings"

	"github.com/holdfast-db/holdfast/internal/infra/bucket"
)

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
	switch want := c.files[key]; {
	case !c.checks:
	case want.SHA256 != "":
		r := &checkedFile{read: &meter{r: body, sum: sha256.New()}, want: want}
		if err := c.dst.Bucket.Put(ctx, key, r); !r.corrupt {
			return false, err
		}
		return true, nil
	case isWAL && strings.HasSuffix(key, ".gz"): // encrypted WAL cannot be checked without the private key
		data, err := io.ReadAll(body)
		if err != nil {
			return false, err
		}
		if !validGzip(data) {
			return true, nil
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

func validGzip(data []byte) bool {
	r, err := gzip.NewReader(bytes.NewReader(data))
	if err == nil {
		_, err = io.Copy(io.Discard, r)
	}
	return err == nil
}
