package archive

import (
	"cmp"
	"context"
	"crypto/sha256"
	"io"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/klauspost/compress/zstd"
	"github.com/klauspost/pgzip"
)

// Compression says how a backup's files are compressed.
type Compression struct {
	Gzip bool // for a full backup, which barman can then read; otherwise zstd
	Jobs int  // CPUs
}

// Upload streams one file of a backup into the archive.
type Upload struct {
	key        string
	compressed io.WriteCloser
	encrypted  io.WriteCloser
	pipe       *io.PipeWriter
	body       *meter
	stored     chan error
}

// Upload begins a file of backup id: a tar, a page list, ManifestName, HashesName or OutlineName.
// The caller must call Finish.
func (a *Archive) Upload(ctx context.Context, id, name string, c Compression) (*Upload, error) {
	key := a.backupKey(id, name, c)
	r, w := io.Pipe()
	u := &Upload{key: key, pipe: w, body: &meter{r: r, sum: sha256.New()}, stored: make(chan error, 1)}
	go func() {
		err := a.Bucket.Put(ctx, key, u.body)
		r.CloseWithError(err)
		u.stored <- err
	}()
	var err error
	if u.encrypted, err = a.encrypt(key, w); err != nil {
		w.CloseWithError(err)
		return nil, cmp.Or(<-u.stored, err)
	}
	if _, compression := splitKey(key); compression == gzipSuffix {
		u.compressed = newGzipWriter(u.encrypted, max(c.Jobs, 1))
	} else {
		u.compressed = newFrameWriter(u.encrypted, max(c.Jobs, 1))
	}
	return u, nil
}

func (a *Archive) backupKey(id, name string, c Compression) string {
	dir, extras := backupDirs(id)
	switch name {
	case HashesName, OutlineName: // see HashKey
		return extras + "/" + name + zstdSuffix
	case ManifestName:
		dir = extras
	}
	if c.Gzip && !isIncremental(id) {
		return dir + "/" + name + a.dataSuffix()
	}
	return dir + "/" + name + zstdSuffix + strings.TrimPrefix(a.dataSuffix(), gzipSuffix)
}

// Key names the object.
func (u *Upload) Key() string { return u.key }

func (u *Upload) Write(p []byte) (int, error) { return u.compressed.Write(p) }

// Finish returns when the object is stored. If failure is set, it stores none and returns that.
func (u *Upload) Finish(failure error) (File, error) {
	if failure != nil {
		u.pipe.CloseWithError(failure)
	}
	compressErr := u.compressed.Close()
	encryptErr := u.encrypted.Close()
	err := cmp.Or(failure, compressErr, encryptErr)
	u.pipe.CloseWithError(err)
	err = cmp.Or(err, <-u.stored)
	return u.body.file(u.key), err
}

// firstError is a writer that reports its first error to other goroutines, and drops all later data.
type firstError struct {
	w      io.Writer
	failed atomic.Pointer[error]
}

func (f *firstError) Write(p []byte) (int, error) {
	if f.failed.Load() != nil {
		return len(p), nil
	}
	if _, err := f.w.Write(p); err != nil {
		f.failed.Store(&err)
	}
	return len(p), nil
}

func (f *firstError) err() error {
	if err := f.failed.Load(); err != nil {
		return *err
	}
	return nil
}

// gzipWriter writes a single gzip member, because barman misreads concatenated ones.
type gzipWriter struct {
	z   *pgzip.Writer
	out *firstError // pgzip leaks a goroutine if its output fails
}

func newGzipWriter(w io.Writer, jobs int) gzipWriter {
	out := &firstError{w: w}
	z, _ := pgzip.NewWriterLevel(out, pgzip.BestSpeed) // the arguments are valid
	_ = z.SetConcurrency(1<<20, jobs)
	return gzipWriter{z, out}
}

func (g gzipWriter) Write(p []byte) (int, error) {
	if err := g.out.err(); err != nil {
		return 0, err
	}
	return g.z.Write(p)
}

func (g gzipWriter) Close() error {
	err := g.z.Close()
	return cmp.Or(g.out.err(), err)
}

// frameSize is the most that one zstd frame of a backup holds.
const frameSize = 1 << 20

// frame is a part of a stream that is compressed on its own.
type frame struct {
	plain, packed []byte
	ready         chan struct{}
}

var (
	frames   = sync.Pool{New: func() any { return &frame{plain: make([]byte, 0, frameSize), ready: make(chan struct{}, 1)} }}
	encoders = sync.Pool{New: func() any {
		z, _ := zstd.NewWriter(nil, zstd.WithEncoderLevel(zstd.SpeedFastest), zstd.WithEncoderConcurrency(1), zstd.WithWindowSize(frameSize)) // the options are valid
		return z
	}}
)

// frameWriter writes a series of zstd frames, so that several CPUs can compress and decompress it.
// Any zstd program reads that as one stream.
type frameWriter struct {
	out     *firstError
	current *frame
	cpus    chan struct{}
	queue   chan *frame // in order
	written chan struct{}
}

func newFrameWriter(w io.Writer, jobs int) *frameWriter {
	f := &frameWriter{out: &firstError{w: w}, cpus: make(chan struct{}, jobs), queue: make(chan *frame, jobs+1), written: make(chan struct{})}
	go func() {
		defer close(f.written)
		for next := range f.queue {
			<-next.ready
			_, _ = f.out.Write(next.packed) // out keeps the error
			next.plain = next.plain[:0]
			frames.Put(next)
		}
	}()
	return f
}

func (f *frameWriter) Write(p []byte) (int, error) {
	for rest := p; len(rest) > 0; {
		if f.current == nil {
			f.current = frames.Get().(*frame)
		}
		n := min(len(rest), frameSize-len(f.current.plain))
		f.current.plain, rest = append(f.current.plain, rest[:n]...), rest[n:]
		if len(f.current.plain) == frameSize {
			f.submit()
		}
	}
	return len(p), f.out.err()
}

func (f *frameWriter) submit() {
	full := f.current
	f.current = nil
	go func() {
		f.cpus <- struct{}{}
		z := encoders.Get().(*zstd.Encoder)
		full.packed = z.EncodeAll(full.plain, full.packed[:0])
		encoders.Put(z)
		<-f.cpus
		full.ready <- struct{}{}
	}()
	f.queue <- full
}

func (f *frameWriter) Close() error {
	if f.current != nil {
		f.submit()
	}
	close(f.queue)
	<-f.written
	return f.out.err()
}
