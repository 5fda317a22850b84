package repair

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"

	"github.com/klauspost/compress/zstd"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/archive/basebackup"
	"github.com/holdfast-db/holdfast/internal/archive/pagelist"
)

// Exchange sends a request to a Source and returns the response. Its error wraps
// errors.ErrUnsupported if the other agent is of a release that has none.
type Exchange func(ctx context.Context, request io.Reader) (io.ReadCloser, error)

// ErrDisconnected means that the connection failed, and says nothing against another attempt.
var ErrDisconnected = errors.New("lost the connection to the source")

// The phases of a repair from another member.
const (
	PhaseReading   = "reading the local files"
	PhaseComparing = "fetching the pages that differ"
)

// response reads what a Source sends.
type response struct {
	*bufio.Reader
	body     io.ReadCloser
	decoder  *zstd.Decoder
	received int64
	broken   error
}

type readerFunc func([]byte) (int, error)

func (f readerFunc) Read(p []byte) (int, error) { return f(p) }

func (x Exchange) open(ctx context.Context, req io.Reader) (r *response, err error) {
	r = &response{}
	if r.body, err = x(ctx, req); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrDisconnected, err)
	}
	r.decoder, _ = zstd.NewReader(readerFunc(func(p []byte) (int, error) { // the options are valid
		n, err := r.body.Read(p)
		r.received += int64(n)
		if err != nil && !errors.Is(err, io.EOF) {
			r.broken = fmt.Errorf("%w: %w", ErrDisconnected, err)
		}
		return n, err
	}), zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxWindow(windowSize))
	r.Reader = bufio.NewReaderSize(r.decoder, bufferSize)
	return r, nil
}

func (r *response) close() {
	r.decoder.Close()
	_ = r.body.Close()
}

func (r *response) greeting() (greeting, error) {
	g, err := readLine[greeting](r.Reader)
	switch {
	case err != nil:
		return g, cmp.Or(r.broken, err)
	case g.Format != format:
		return g, fmt.Errorf("the source has repair format %d: %w", g.Format, errors.ErrUnsupported)
	case g.Error != "":
		return g, errors.New(g.Error)
	}
	return g, nil
}

// Probe fails with errors.ErrUnsupported if the other agent is of a release that cannot serve a
// repair, and otherwise if it knows that one would fail.
func (x Exchange) Probe(ctx context.Context) error {
	line, _ := json.Marshal(request{Format: format, Probe: true})
	r, err := x.open(ctx, bytes.NewReader(append(line, '\n')))
	if err != nil {
		return err
	}
	defer r.close()
	_, err = r.greeting()
	return err
}

// Fetched describes a finished Fetch.
type Fetched struct {
	basebackup.End
	Size    int64 // of the backup
	Traffic int64 // bytes in both directions
}

// Steps are called during a Fetch.
type Steps struct {
	Read     func() error // the local files have been read, and the backup is about to begin
	Started  func(basebackup.Start) error
	Progress archive.ProgressFunc
	// Emptied gets a table's or index's page before the source's page of zeros replaces it. It may be nil.
	Emptied func(file pagelist.Path, n int64, page []byte) error
}

// Fetch makes d equal to a base backup that the source takes now, but for the WAL and missing hint
// bits. Files are read and written on the calling goroutine only.
func (d *Dir) Fetch(ctx context.Context, x Exchange, on Steps) (Fetched, error) {
	key := []byte(rand.Text())
	r, sent, err := d.ask(ctx, x, key, on)
	if err != nil {
		return Fetched{}, err
	}
	defer r.close()
	g, err := r.greeting()
	if err == nil {
		err = on.Started(g.Start)
	}
	if err != nil {
		return Fetched{}, err
	}
	a := &applier{dir: d, splitter: newSplitter(key), estimate: g.Start.Size, progress: on.Progress, emptied: on.Emptied}
	if err := pagelist.Read(r.Reader, pagelist.Changes, a.entry); err != nil {
		return Fetched{}, cmp.Or(r.broken, err)
	}
	o, err := readLine[outcome](r.Reader)
	switch {
	case err != nil:
		return Fetched{}, cmp.Or(r.broken, err)
	case o.Error != "":
		return Fetched{}, errors.New(o.Error)
	case a.lacking != "":
		return Fetched{}, fmt.Errorf("%s has shrunk during the repair", a.lacking)
	case !d.Has(pagelist.Path{Name: controlFile}) || !d.Has(pagelist.Path{Name: "backup_label"}):
		return Fetched{}, errors.New("the source sent no complete backup")
	}
	return Fetched{o.End, a.done, sent + r.received}, d.Prune(ctx)
}

// ask sends the digests, and returns the response and the size of the request.
func (d *Dir) ask(ctx context.Context, x Exchange, key []byte, on Steps) (r *response, sent int64, err error) {
	body, w := io.Pipe()
	opened := make(chan error, 1)
	go func() {
		var err error
		r, err = x.open(ctx, io.NopCloser(body))
		_ = body.Close() // a source that refuses may answer early
		opened <- err
	}()
	sent, err = d.writeDigests(ctx, w, key, on)
	w.CloseWithError(err)
	if errors.Is(err, io.ErrClosedPipe) {
		err = nil
	}
	if err = cmp.Or(err, <-opened); err != nil && r != nil {
		r.close()
	}
	return r, sent, err
}

// writeDigests writes a request, and returns about how long it is.
func (d *Dir) writeDigests(ctx context.Context, w io.Writer, key []byte, on Steps) (sent int64, err error) {
	req := request{Format: format, Key: key}
	err = d.walk(ctx, func(_ pagelist.Path, info fs.FileInfo) error { req.Bytes += info.Size(); return nil })
	if err = cmp.Or(err, json.NewEncoder(w).Encode(req)); err != nil {
		return 0, err
	}
	list, s, done := pagelist.NewWriter(w, pagelist.Hashes), newSplitter(key), int64(0)
	err = d.walk(ctx, func(p pagelist.Path, info fs.FileInfo) error {
		f := d.Open(p)
		defer func() { _ = f.Close() }()
		if info.IsDir() || f.open() != nil { // Place replaces a file that cannot be opened
			return nil
		}
		dropCache(f.file)
		e := pagelist.Entry{Path: p, Size: info.Size()}
		list.Begin(e)
		sent += int64(len(p.Name)) + e.Pages()*(pagelist.HashSize+1)
		for n := range e.Pages() {
			digest, _ := s.split(f.Page(n, e.PageLength(n))) // an unreadable page is empty, and matches none
			if err := cmp.Or(list.Page(n, digest), ctx.Err()); err != nil {
				return err
			}
			done += int64(e.PageLength(n))
			if n%64 == 0 {
				on.Progress.Report(PhaseReading, done, max(done, req.Bytes))
			}
		}
		return nil
	})
	if err == nil {
		err = on.Read()
	}
	if err != nil {
		return 0, err
	}
	return sent, list.Close()
}

// applier writes the changes.
type applier struct {
	dir            *Dir
	splitter       *splitter
	progress       archive.ProgressFunc
	emptied        func(pagelist.Path, int64, []byte) error
	done, estimate int64
	lacking        string         // a file with new pages that were not sent, as after an error at the source
	before         [pageSize]byte // a page before its patch
}

func (a *applier) entry(e pagelist.Entry, changes pagelist.Source) (err error) {
	if a.dir.Ignores(e.Path) {
		return nil
	} else if !e.Dir && a.dir.Has(e.Path) { // the digests describe what was there before
		return fmt.Errorf("the source sent %s twice", e.Name)
	}
	kept, err := a.dir.Place(e)
	if err != nil || e.Dir {
		return err
	}
	f, missing := a.dir.Open(e.Path), e.Size-kept
	defer func() { err = cmp.Or(err, f.Close()) }()
	for {
		n, change, err := changes()
		if errors.Is(err, io.EOF) {
			break
		} else if err != nil {
			return err
		}
		if len(change) == e.PageLength(n) {
			missing -= min(max(n*pageSize+int64(len(change))-kept, 0), int64(len(change)))
			err = a.replace(f, n, change, n*pageSize < kept)
		} else if len(change) > 0 {
			err = a.patch(f, n, change)
		}
		if err != nil {
			return err
		}
		a.report(a.done + n*pageSize)
	}
	if missing > 0 {
		a.lacking = e.Name
	}
	a.done += e.Size
	a.report(a.done)
	return nil
}

func (a *applier) report(done int64) { a.progress.Report(PhaseComparing, done, max(done, a.estimate)) }

// replace writes a page. existed says whether the file had one there.
func (a *applier) replace(f *File, n int64, page []byte, existed bool) error {
	if existed && a.emptied != nil && len(page) == pageSize && isZero(page) && mainFork.MatchString(f.path.Name) {
		if own := f.Page(n, pageSize); !isZero(own) {
			if err := a.emptied(f.path, n, own); err != nil {
				return err
			}
		}
	}
	return f.write(n, page)
}

func isZero(page []byte) bool { return len(bytes.TrimLeft(page, "\x00")) == 0 }

func (a *applier) patch(f *File, n int64, patch []byte) error {
	page := f.Page(n, pageSize)
	own := a.before[:copy(a.before[:], page)]
	if !a.splitter.apply(page, patch) {
		return fmt.Errorf("page %d of %s reads differently each time: check the disk", n, f.path.Name)
	}
	if block, ok := blockNumber(f.path.Name, n); ok && onlyLacksHints(own, page, block) {
		return nil
	}
	return f.write(n, page)
}
