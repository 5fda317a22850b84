package restore

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"strings"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/postgres/localpg"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
)

const (
	requestPipe = workDir + "/request"
	replyPipe   = workDir + "/reply"

	// restoreCommand asks this process for a file, so PostgreSQL's user needs
	// neither credentials nor this binary. An exit code above 125 aborts recovery.
	restoreCommand = `echo %f %p >` + requestPipe + ` && read code <` + replyPipe + ` && exit "$code"; exit 200`

	spoolBytes = 64 << 20 // how far downloads run ahead of replay
)

// feed downloads WAL into the work directory and hands it to PostgreSQL. The WAL
// is cut at the stop, so PostgreSQL needs no recovery target of its own.
type feed struct {
	*job
	requests, replies *os.File
	ready             chan spooledSegment // closed after the last
	cancel            context.CancelFunc
	wg                sync.WaitGroup

	mu      sync.Mutex
	running map[string]string // settings of the current server, or of the next if restart is set
	restart bool

	// Owned by serve until close.
	spooled, requested xlog.LSN
	// Owned by download until close.
	complete    bool
	lastRecord  xlog.LSN
	lastCommit  time.Time
	tablespaces []uint32 // created after the backup began

	lastTablespace xlog.LSN // the end of the record that created the last of them

	lastLimits, highestLimits wal.Limits
}

// spooledSegment is a segment in the work directory, and the limits that its replay needs.
type spooledSegment struct {
	end    xlog.LSN
	limits wal.Limits
}

// errRestart ends a server whose limits are too low.
var errRestart = errors.New("recovery needs higher limits")

// startSettings returns the limits for a new server.
func (f *feed) startSettings() (settings []string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.restart = false
	for _, name := range replayLimits {
		if value := f.running[name]; value != "" {
			settings = append(settings, name+"="+value)
		}
	}
	return settings
}

// needsRestart reports whether the feed ended the last server.
func (f *feed) needsRestart() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.restart
}

// raise reports whether the server must restart with l.
func (f *feed) raise(l wal.Limits) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	raised := f.limitsFor(l, f.running)
	maps.Copy(f.running, raised)
	f.restart = len(raised) > 0
	return f.restart
}

// startFeed calls fail on any error, which must cancel ctx. That aborts recovery.
func startFeed(ctx context.Context, j *job, limits wal.Limits, running map[string]string, fail func(error)) (f *feed, err error) {
	f = &feed{job: j, ready: make(chan spooledSegment, spoolBytes/j.backup.SegmentSize), running: running, lastLimits: limits}
	if _, err := localpg.Output(j.install.Command(ctx, j.Dir, "/bin/sh", "-c", "mkfifo -m 600 "+requestPipe+" "+replyPipe)); err != nil {
		return nil, err
	}
	// O_RDWR keeps the pipes open between PostgreSQL's calls.
	if f.requests, err = j.data.OpenFile(requestPipe, os.O_RDWR, 0); err != nil {
		return nil, err
	}
	if f.replies, err = j.data.OpenFile(replyPipe, os.O_RDWR, 0); err != nil {
		return nil, errors.Join(err, f.requests.Close())
	}
	ctx, f.cancel = context.WithCancel(ctx)
	context.AfterFunc(ctx, func() { _, _ = f.replies.WriteString("200\n") })
	for _, run := range []func(context.Context) error{f.download, f.serve} {
		f.wg.Go(func() {
			if err := run(ctx); err != nil && ctx.Err() == nil {
				fail(err)
			}
		})
	}
	return f, nil
}

func (f *feed) close() {
	f.cancel()
	_, _ = f.requests.WriteString("\n") // wakes serve; closing a pipe does not on every system
	f.wg.Wait()
	f.requests.Close()
	f.replies.Close()
}

// download holds each segment back until the next is decoded, because a record
// that needs a patch may span both.
func (f *feed) download(ctx context.Context) error {
	var held archive.SegmentData
	decoder := newDecoder(f.stream, f.backup.BeginLSN)
	err := f.stream.Walk(ctx, f.backup.BeginLSN, f.stop, func(s xlog.Segment, data []byte) error {
		err := decoder.decode(s, data, func(r xlog.Record) {
			for _, p := range f.inspect(r, s.Size()) {
				if p.At < s.Start {
					held.Data[p.At-held.Start] = p.Value
				} else {
					data[p.At-s.Start] = p.Value
				}
			}
		})
		if err == nil && held.Data != nil {
			err = f.spool(ctx, held)
		}
		held = archive.SegmentData{Segment: s, Data: data}
		return err
	})
	if archive.IsDamage(err) && f.lastRecord >= f.backup.EndLSN {
		return fmt.Errorf("%w; to restore up to the damage, add --to-lsn %s", err, f.lastRecord)
	}
	if err != nil {
		return err
	}
	// Padding could complete a cut record that ends in zeros.
	clear(held.Data[min(max(f.lastRecord, held.Start+wal.SegmentHeaderSize)-held.Start, xlog.LSN(len(held.Data))):])
	f.complete = true
	if err := f.spool(ctx, held); err != nil {
		return err
	}
	close(f.ready)
	return nil
}

func (f *feed) inspect(r xlog.Record, segmentSize xlog.LSN) []wal.Patch {
	f.lastRecord = r.End
	if t, ok := r.CommitTime(); ok {
		f.lastCommit = t
	}
	if l, ok := r.Limits(); ok {
		f.lastLimits = l
		for i := range l {
			f.highestLimits[i] = max(f.highestLimits[i], l[i])
		}
	}
	oid, patches := r.InPlaceTablespace(segmentSize)
	if len(patches) > 0 {
		f.tablespaces, f.lastTablespace = append(f.tablespaces, oid), r.End
	}
	return patches
}

// spool names a segment for the history up to the stop: if that precedes a fork
// in the same segment, the child's file stands in for the parent's.
func (f *feed) spool(ctx context.Context, s archive.SegmentData) error {
	padded := append(s.Data, make([]byte, int(s.Size())-len(s.Data))...) //nolint:gocritic // s is not used again
	if err := f.writeFile(workDir+"/"+f.history.Segment(s.Start, s.Size()).Name(), padded); err != nil {
		return err
	}
	select {
	case f.ready <- spooledSegment{s.End, f.highestLimits}:
	case <-ctx.Done():
	}
	return ctx.Err()
}

func (f *feed) serve(ctx context.Context) error {
	lines := bufio.NewScanner(f.requests)
	for lines.Scan() && ctx.Err() == nil {
		name, target, _ := strings.Cut(lines.Text(), " ")
		code := "0\n"
		if err := f.deliver(ctx, name, target); errors.Is(err, fs.ErrNotExist) {
			code = "1\n"
		} else if errors.Is(err, errRestart) {
			code = "200\n"
		} else if err != nil {
			return err
		}
		if _, err := f.replies.WriteString(code); err != nil {
			return err
		}
	}
	return lines.Err()
}

// deliver moves a file to target. When PostgreSQL asks for a segment again, it
// gets none and uses the copy that it kept in pg_wal.
func (f *feed) deliver(ctx context.Context, name, target string) error {
	var t xlog.Timeline
	if _, err := fmt.Sscanf(name, "%8X.history", &t); err == nil && t <= f.stream.HighestTimeline() {
		return f.writeFile(target, f.history.File(t)) // placeholders make it pick an unused timeline
	}
	s, ok := wal.ParseSegment(name, f.backup.SegmentSize)
	if !ok {
		return fs.ErrNotExist
	}
	for f.requested = s.End; f.spooled < s.End; {
		select {
		case next, more := <-f.ready:
			if !more {
				return fs.ErrNotExist
			}
			f.spooled = next.end
			if f.raise(next.limits) {
				return errRestart
			}
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	f.Progress.Report("replaying WAL", int64(min(s.End, f.stop)-f.backup.BeginLSN), int64(f.stop-f.backup.BeginLSN))
	return f.data.Rename(workDir+"/"+name, target)
}
