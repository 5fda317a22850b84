package litestream

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/superfly/ltx"

	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
)

// client is a litestream.ReplicaClient that keeps one epoch in our bucket, under the keys of Litestream's own clients.
type client struct {
	replica *replica.Replica
	epoch   uint64
	check   func(context.Context) error // see Spec.Check

	mu     sync.Mutex
	recent []replica.File // the last increments that it has stored, without a gap
}

func (*client) Type() string                    { return "holdfast" }
func (*client) Init(context.Context) error      { return nil }
func (*client) SetLogger(*slog.Logger)          {}
func (*client) DeleteAll(context.Context) error { return errors.ErrUnsupported }

func (c *client) file(level int, first, last ltx.TXID) replica.File {
	return c.replica.FileAt(c.epoch, level, uint64(first), uint64(last))
}

// LTXFiles lists the files of a level that begin at seek or later. Their times are those of the uploads.
func (c *client) LTXFiles(ctx context.Context, level int, seek ltx.TXID, _ bool) (ltx.FileIterator, error) {
	files, err := c.list(ctx, level, uint64(seek))
	if err != nil {
		return nil, err
	}
	infos := make([]*ltx.FileInfo, len(files))
	for i, f := range files {
		infos[i] = &ltx.FileInfo{Level: level, MinTXID: ltx.TXID(f.Min), MaxTXID: ltx.TXID(f.Max), Size: f.Size, CreatedAt: f.Modified}
		if c.replica.Encrypted() { // Litestream would take the end of the contents for a broken download
			infos[i].Size = 0
		}
	}
	return ltx.NewFileInfoSliceIterator(infos), nil
}

// list spares each compaction of level 0 its request, because only this process adds increments.
func (c *client) list(ctx context.Context, level int, from uint64) ([]replica.File, error) {
	c.mu.Lock()
	known := level == 0 && len(c.recent) > 0 && c.recent[0].Min <= from
	if known {
		c.recent = slices.DeleteFunc(c.recent, func(f replica.File) bool { return f.Min < from })
	}
	recent := slices.Clone(c.recent)
	c.mu.Unlock()
	if known {
		return recent, nil
	}
	return c.replica.Level(ctx, c.epoch, level, from)
}

// noteIncrement follows an upload. One that has failed may still arrive, so only a listing can tell.
func (c *client) noteIncrement(f replica.File, stored bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.recent = append(c.recent, f)
	if !stored {
		c.recent = nil
	}
}

// OpenLTXFile reads a file to its end. Litestream gives an offset only after a download has failed despite our own retries.
func (c *client) OpenLTXFile(ctx context.Context, level int, first, last ltx.TXID, offset, _ int64) (io.ReadCloser, error) {
	body, err := c.replica.Get(ctx, c.file(level, first, last).Key)
	if errors.Is(err, bucket.ErrNotFound) {
		return nil, fmt.Errorf("%w: %w", fs.ErrNotExist, err)
	} else if err != nil {
		return nil, err
	}
	if _, err := io.CopyN(io.Discard, body, offset); err != nil {
		return nil, errors.Join(err, body.Close())
	}
	return body, nil
}

func (c *client) WriteLTXFile(ctx context.Context, level int, first, last ltx.TXID, body io.Reader) (*ltx.FileInfo, error) {
	header, body, err := ltx.PeekHeader(body)
	if err != nil {
		return nil, fmt.Errorf("read the LTX header: %w", err)
	}
	switch level { // a compaction reads only what the bucket already has
	case 0: // the body is a local file, which is complete
		if err := c.check(ctx); err != nil {
			return nil, err
		}
	case replica.SnapshotLevel: // Litestream reads the database during the upload
		body = checkedReader{body, func() error { return c.check(ctx) }}
	}
	f, counted := c.file(level, first, last), &countingReader{Reader: body}
	err = c.replica.Store(ctx, f, bucket.AtMost(counted, sizeLimit(header)))
	if level == 0 {
		f.Size, f.Modified = counted.size, time.Now()
		c.noteIncrement(f, err == nil)
	}
	if err != nil {
		return nil, err
	}
	return &ltx.FileInfo{Level: level, MinTXID: first, MaxTXID: last, Size: counted.size, CreatedAt: time.UnixMilli(header.Timestamp).UTC()}, nil
}

// sizeLimit is the size of a file that has every page of the database, if none of them can be compressed.
func sizeLimit(h ltx.Header) int64 {
	const perPage = 64 // its header, its LZ4 framing and its entry in the index
	page := int64(h.PageSize)
	return ltx.HeaderSize + int64(h.Commit+1)*(page+page/255+perPage)
}

func (c *client) DeleteLTXFiles(ctx context.Context, files []*ltx.FileInfo) error {
	keys := make([]string, len(files))
	for i, f := range files {
		keys[i] = c.file(f.Level, f.MinTXID, f.MaxTXID).Key
	}
	return c.replica.Delete(ctx, keys...)
}

type countingReader struct {
	io.Reader
	size int64
}

func (r *countingReader) Read(p []byte) (int, error) {
	n, err := r.Reader.Read(p)
	r.size += int64(n)
	return n, err
}
