package repair

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"time"

	"github.com/klauspost/compress/zstd"

	"github.com/holdfast-db/holdfast/internal/archive/basebackup"
	"github.com/holdfast-db/holdfast/internal/archive/datafiles"
	"github.com/holdfast-db/holdfast/internal/archive/pagelist"
)

// Between members, a repair is one exchange. The request is a line with a request, then a page list
// of digests. The response is compressed, and has a line with a greeting, a page list of changes,
// and a line with an outcome. The source takes an ordinary base backup and leaves out what matches.

const (
	format     = 1
	bufferSize = 64 << 10 // pagelist.Read takes over a buffer of this size, so it reads no further than the list
	windowSize = 1 << 20
	flushEvery = 500 * time.Millisecond
)

type request struct {
	Format int    `json:"format"`
	Probe  bool   `json:"probe,omitempty"` // only the greeting is wanted
	Key    []byte `json:"key,omitempty"`
	Bytes  int64  `json:"bytes"` // of the files whose digests follow
}

type greeting struct {
	Format int              `json:"format"`
	Start  basebackup.Start `json:"start"`
	Error  string           `json:"error,omitempty"`
}

type outcome struct {
	End   basebackup.End `json:"end"`
	Error string         `json:"error,omitempty"`
}

func readLine[T request | greeting | outcome](r *bufio.Reader) (v T, err error) {
	line, err := r.ReadSlice('\n')
	if err == nil {
		err = json.Unmarshal(line, &v)
	}
	return v, err
}

func text(err error) string {
	if err == nil {
		return ""
	}
	return err.Error()
}

// Source is a server from which others repair their data directories.
type Source struct {
	Server       func(context.Context) (basebackup.Server, error)
	ScratchDir   string                  // for the digests, 0.2 % of the other directory's size
	CheckScratch func(bytes int64) error // may refuse that space
	Check        func() error            // tells a probe what would make the backup fail
}

// Serve answers one request. It reads all of it before it writes. Errors also go to the other side.
func (s Source) Serve(ctx context.Context, in io.Reader, out io.Writer) error {
	z, err := zstd.NewWriter(out, zstd.WithEncoderLevel(zstd.SpeedFastest), zstd.WithEncoderConcurrency(2), zstd.WithWindowSize(windowSize))
	if err != nil {
		return err
	}
	x := &sender{out: z}
	end, err := s.send(ctx, bufio.NewReaderSize(in, bufferSize), x)
	if x.changes == nil {
		_, _ = io.Copy(io.Discard, in) // or the other side sees only a broken connection
		return cmp.Or(err, json.NewEncoder(z).Encode(greeting{Format: format, Error: text(err)}), z.Close())
	}
	return cmp.Or(err, x.changes.Close(), json.NewEncoder(z).Encode(outcome{end, text(err)}), z.Close())
}

func (s Source) send(ctx context.Context, in *bufio.Reader, x *sender) (end basebackup.End, err error) {
	req, err := readLine[request](in)
	switch {
	case err != nil:
		return end, err
	case req.Probe:
		return end, s.Check()
	case req.Format != format:
		return end, fmt.Errorf("repair format %d is unknown here", req.Format)
	}
	if err := s.CheckScratch(req.Bytes / pageSize * pagelist.HashSize); err != nil {
		return end, err
	}
	if x.theirs, err = pagelist.NewTable(s.ScratchDir); err != nil {
		return end, err
	}
	defer func() { _ = x.theirs.Close() }()
	if err := cmp.Or(x.theirs.Add(in), x.theirs.Check()); err != nil {
		return end, fmt.Errorf("receive page digests: %w", err)
	}
	server, err := s.Server(ctx)
	if err != nil {
		return end, err
	}
	x.splitter = newSplitter(req.Key)
	return basebackup.Stream(ctx, server, x.begin, x.piece)
}

// sender turns a base backup into changes.
type sender struct {
	out      *zstd.Encoder
	theirs   *pagelist.Table
	splitter *splitter
	changes  *pagelist.Writer // nil until the greeting is sent
	flushed  time.Time

	file       *datafiles.File // that is being sent
	nextDigest func() ([]byte, error)
}

func (x *sender) begin(start basebackup.Start) error {
	err := json.NewEncoder(x.out).Encode(greeting{Format: format, Start: start})
	x.changes, x.flushed = pagelist.NewWriter(x.out, pagelist.Changes), time.Now()
	return cmp.Or(err, x.out.Flush())
}

func (x *sender) piece(p datafiles.Piece) error {
	if p.File != x.file {
		x.file, x.nextDigest = p.File, x.theirs.Hashes(p.File.Path)
		x.changes.Begin(p.File.Entry)
	}
	for i := range p.Pages() {
		if err := x.page(p.First+int64(i), p.Page(i)); err != nil {
			return err
		}
	}
	return nil
}

func (x *sender) page(n int64, page []byte) error {
	theirs, err := x.nextDigest()
	if err != nil {
		return err
	}
	// An empty change shows the progress through a file that matches.
	due := n%64 == 0 && time.Since(x.flushed) > flushEvery
	if change := x.splitter.change(page, theirs); change != nil || due {
		err = x.changes.Page(n, change)
	}
	if due {
		err, x.flushed = cmp.Or(err, x.changes.Flush(), x.out.Flush()), time.Now()
	}
	return err
}
