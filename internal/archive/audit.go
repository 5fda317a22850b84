package archive

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"path"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/holdfast-db/holdfast/internal/archive/archiveapi"
	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
)

// Auditor compares the archive with what its primary has stored, and puts back what pg_wal
// still has. It covers the objects that a restore of the latest commit reads. It finds those
// that are missing, truncated or overwritten, and downloads only those that it doubts.
// Calls of Run must not overlap.
type Auditor struct {
	Archive  *Archive
	Identity Identity
	History  xlog.History
	Epoch    uint64
	// ReadWAL returns WAL of one segment from pg_wal, or fs.ErrNotExist.
	ReadWAL func(from, to xlog.LSN) ([]byte, error)
	Starts  []archiveapi.ColdStart
	// RolledBack is as in LocalWAL.
	RolledBack []xlog.Timeline
	// Reports name objects in which a reader found damage that no listing shows.
	Reports []archiveapi.DamageReport

	reported  []archiveapi.DamageReport
	older     xlog.Timeline // the earlier history file that was checked last
	backup    Backup        // that was checked last
	listed    *Index
	soundRuns map[run]bool
	download  sync.Mutex // bounds memory to one segment

	mu               sync.Mutex
	sound, wereSound map[string]bucket.Object // as listed in this run and the one before
	found            Audit
}

// Audit is the result of one run.
type Audit struct {
	Repaired []string // what was uploaded again
	// Problem says why a restore of the latest commit would fail. It matches ErrNoBackup or
	// IsDamage if a new base backup helps, and ErrOtherCluster if the archive has another history.
	Problem error
}

// modifiedSlack allows for stores that list times in whole seconds.
const modifiedSlack = time.Second

// Run audits the WAL up to stored, which is in complete segments up to archived. It checks one
// earlier history file and one older page of WAL, or all if thorough is set. An error means that there is no verdict.
func (u *Auditor) Run(ctx context.Context, archived, stored xlog.LSN, thorough bool) (Audit, error) {
	u.wereSound, u.sound, u.found = u.sound, map[string]bucket.Object{}, Audit{}
	if u.soundRuns == nil {
		u.soundRuns = map[run]bool{}
	}
	u.doubtReported()
	err := u.run(ctx, archived, stored, thorough)
	if len(u.found.Repaired) > 0 || u.found.Problem != nil {
		u.listed = nil // it would show the fault after that is gone
	}
	if err != nil {
		maps.Copy(u.sound, u.wereSound)
	}
	return u.found, err
}

// doubtReported has this run download the objects of the new reports.
func (u *Auditor) doubtReported() {
	if u.wereSound == nil {
		u.wereSound = map[string]bucket.Object{}
	}
	for _, r := range u.Reports {
		if !slices.Contains(u.reported, r) {
			u.wereSound[r.Key] = bucket.Object{}
			clear(u.soundRuns)
		}
	}
	u.reported = u.Reports
}

func (u *Auditor) run(ctx context.Context, archived, stored xlog.LSN, thorough bool) error {
	b, err := u.newestBackup(ctx)
	if err == nil {
		err = u.checkBackup(ctx, b)
	}
	from := b.BeginLSN
	if IsDamage(err) || errors.Is(err, ErrNoBackup) {
		u.found.Problem, from = err, archived // the next backup needs this WAL
	} else if err != nil {
		return err
	}
	x, err := u.listWAL(ctx, u.History.Segment(from, u.Identity.segmentSize()), thorough)
	if err != nil {
		return err
	}
	if latest := x.LatestTimeline(); latest > u.History.Timeline() {
		u.found.Problem = fmt.Errorf("part of %w: a restore would follow timeline %d, and this server is on timeline %d", ErrOtherCluster, latest, u.History.Timeline())
		return nil
	}
	w := x.Stream(u.History)
	// An archive that lacks WAL may have been replaced, and must not be repaired if it has another history.
	if reach, _ := w.Reach(from); thorough || reach < stored || w.End > stored || w.segments[w.Segment(w.End-1)].overlaps() {
		own := LocalWAL{u.History, u.ReadWAL, func(s xlog.Segment) bool { return s.End <= stored }, u.Starts, u.RolledBack}
		c, err := x.Compare(ctx, own)
		if err != nil {
			return err
		} else if c.Relation == Conflict {
			u.found.Problem = fmt.Errorf("part of %w: another server has written timeline %d", ErrOtherCluster, c.Tip.Timeline)
			return nil
		}
		if err := x.recordLost(ctx, own); err != nil {
			return err
		}
	}
	if err := u.checkHistories(ctx, thorough); err != nil {
		return err
	}
	if err := u.checkRuns(ctx, w, from, archived, stored); err != nil {
		return err
	}
	return u.checkSegments(ctx, w, from, archived, stored, func(s xlog.Segment) bool { _, folded := w.runOf(s); return !folded })
}

func (u *Auditor) checkHistories(ctx context.Context, all bool) error {
	own := u.History.Timeline()
	u.older++
	if u.older < 2 || u.older >= own {
		u.older = 2
	}
	for t := own; t > 1; t-- {
		if !all && t != own && t != u.older {
			continue
		}
		stored, err := u.Archive.putHistoryFile(ctx, u.History, t)
		if err != nil {
			return err
		}
		if stored {
			all, u.found.Repaired = true, append(u.found.Repaired, wal.HistoryName(t))
		}
	}
	return nil
}

// newestBackup returns the backup that a restore of the latest commit chooses.
func (u *Auditor) newestBackup(ctx context.Context) (Backup, error) {
	newest := true
	b, listed, err := u.Archive.findBackup(ctx, u.backup.Full().ID, func(b Backup) bool {
		unreadable := newest && b.Damage != nil && b.EndLSN == 0
		newest = false
		return unreadable || b.SystemID == u.Identity.SystemID && b.On(u.History)
	})
	if err != nil {
		return b, err
	}
	ancestors, err := u.Archive.loadAncestors(ctx, []Backup{b}, listed, u.backup.ancestors)
	if err != nil {
		return b, err
	}
	u.backup = b.linked(ancestors)
	if u.backup.Damage != nil {
		return u.backup, u.backup.Damage
	}
	return u.backup, nil
}

// listWAL lists all WAL from a segment on if it must, and otherwise refreshes the last listing.
func (u *Auditor) listWAL(ctx context.Context, from xlog.Segment, all bool) (x *Index, err error) {
	if all || u.listed == nil || u.listed.from != from {
		x, err = u.Archive.ListWAL(ctx, u.Identity, from)
	} else {
		x, err = u.listed.refresh(ctx)
	}
	if err == nil {
		u.listed = x
	}
	return x, err
}

// checkRuns checks the segments of the runs that are new or have changed.
func (u *Auditor) checkRuns(ctx context.Context, w *Stream, from, archived, stored xlog.LSN) error {
	for _, r := range w.runs {
		if u.soundRuns[r] {
			continue
		}
		entries, err := w.unfold(ctx, r)
		if err != nil {
			return err
		}
		part := &Stream{Index: newIndex(u.Archive, u.Identity), History: w.History, End: w.End}
		part.segments = entries
		if err := u.checkSegments(ctx, part, max(from, r.first.Start), archived, min(stored, r.last.End), func(s xlog.Segment) bool { return s.Timeline == r.first.Timeline }); err != nil {
			return err
		}
		u.soundRuns[r] = u.found.Problem == nil
		if u.soundRuns[r] {
			for _, e := range entries {
				delete(u.sound, e.key)
			}
		}
	}
	maps.DeleteFunc(u.soundRuns, func(r run, _ bool) bool { now, _ := w.runOf(r.first); return now != r })
	return nil
}

func (u *Auditor) checkSegments(ctx context.Context, w *Stream, from, archived, end xlog.LSN, wanted func(xlog.Segment) bool) error {
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(8)
	for s := w.Segment(from); s.Start < end; s = w.Segment(s.End) {
		if wanted(s) {
			g.Go(func() error { return u.checkSegment(ctx, w, s, archived, min(end, s.End)) })
		}
	}
	return g.Wait()
}

// FaultyContents is the Reason of a backup whose objects are as they were stored.
const FaultyContents = "intact, but what it holds failed verification"

// IsFaultOfSource reports whether err is about a backup that was stored as its server had it.
func IsFaultOfSource(err error) bool {
	d, ok := errors.AsType[*DamageError](err)
	return ok && d.Reason == FaultyContents
}

// checkBackup reads those files of the chain that were written after their backup finished. The
// listing has shown that none is missing or has another size.
func (u *Auditor) checkBackup(ctx context.Context, b Backup) error {
	if v := b.Verification; v != nil && !v.OK && len(v.Damage) == 0 {
		return &DamageError{path.Dir(b.infoKey()), FaultyContents}
	} else if v != nil && !v.OK {
		return &DamageError{path.Dir(b.infoKey()), "unusable: it failed verification"}
	}
	for _, part := range b.Chain() {
		if err := u.checkFiles(ctx, part); err != nil {
			return err
		}
	}
	return nil
}

func (u *Auditor) checkFiles(ctx context.Context, b Backup) error {
	listed := map[string]bucket.Object{}
	for _, o := range b.objects {
		listed[o.Key] = o
	}
	finished := listed[b.infoKey()].Modified
	for _, f := range b.Files {
		o := listed[f.Key]
		if before, known := u.wereSound[f.Key]; f.SHA256 != "" && (known && !unchanged(before, o) || !known && o.Modified.After(finished.Add(modifiedSlack))) {
			if err := u.Archive.checkStoredBytes(ctx, f); err != nil {
				u.sound[f.Key] = bucket.Object{} // doubted again next time
				return err
			}
		}
		u.sound[f.Key] = o
	}
	return nil
}

func unchanged(a, b bucket.Object) bool { return a.Size == b.Size && a.Modified.Equal(b.Modified) }

// checkStoredBytes needs no private key.
func (a *Archive) checkStoredBytes(ctx context.Context, f File) error {
	body, err := a.Bucket.Get(ctx, f.Key)
	if err != nil {
		return err
	}
	defer func() { _ = body.Close() }()
	stored := &meter{r: body, sum: sha256.New()}
	if _, err = io.Copy(io.Discard, stored); err == nil && stored.file(f.Key) != f {
		err = Corrupt(f.Key, errChecksum)
	}
	return err
}

// checkSegment checks s up to end, and uploads it again if necessary.
func (u *Auditor) checkSegment(ctx context.Context, w *Stream, s xlog.Segment, archived, end xlog.LSN) error {
	e := w.segments[s]
	var fault error
	switch have, _ := e.stored(s); {
	case have < end:
		fault = missing(w.Key(have))
	case e.key != "" && s.End <= archived:
		fault = u.checkFile(ctx, w, s)
	case e.key == "":
		fault = u.checkTails(ctx, w, s, end)
	}
	if !IsDamage(fault) {
		return fault
	}
	err := u.uploadAgain(ctx, s, end, s.End <= archived)
	u.mu.Lock()
	defer u.mu.Unlock()
	switch {
	case err == nil:
		u.found.Repaired = append(u.found.Repaired, s.Name())
	case errors.Is(err, fs.ErrNotExist):
		if u.found.Problem == nil || IsDamage(u.found.Problem) && fault.Error() < u.found.Problem.Error() { // the same one in each run
			u.found.Problem = fault
		}
	default:
		return fmt.Errorf("%v, and it cannot be uploaded again: %w", fault, err)
	}
	return nil
}

func (u *Auditor) uploadAgain(ctx context.Context, s xlog.Segment, end xlog.LSN, complete bool) error {
	u.download.Lock()
	defer u.download.Unlock()
	data, err := u.ReadWAL(s.Start, end)
	switch segment := (SegmentData{s, data}); {
	case err != nil:
		return err
	case complete:
		return u.Archive.PutSegments(ctx, []SegmentData{segment})
	default:
		return u.Archive.PutTail(ctx, s, u.Epoch, s.Start, data, segment.lastCommit(), Digest(data))
	}
}

func (u *Auditor) checkTails(ctx context.Context, w *Stream, s xlog.Segment, end xlog.LSN) error {
	for _, t := range w.segments[s].usedTails(s, end) {
		switch t.size {
		case sizeDiffers:
			return Corrupt(t.key, errSize)
		case sizeUnknown:
			return u.readSegment(ctx, w, s, end)
		}
	}
	return nil
}

var errSize = errors.New("it is not of the size that was uploaded")

func (u *Auditor) checkFile(ctx context.Context, w *Stream, s xlog.Segment) (err error) {
	file, marker := w.segments[s].fileAndMarker()
	if before, known := u.wereSound[file.Key]; !known || !unchanged(before, file) {
		size, sizeErr := u.Archive.uploadedSize(ctx, marker)
		switch {
		case sizeErr != nil:
			return sizeErr
		case known || size != file.Size || file.Modified.After(marker.Modified.Add(modifiedSlack)):
			err = u.readSegment(ctx, w, s, s.End)
		}
		if err == nil && !u.Archive.canRead(file.Key) && file.Size != cmp.Or(size, before.Size, file.Size) {
			err = Corrupt(file.Key, errSize)
		}
		if err != nil {
			file = bucket.Object{Key: file.Key, Size: before.Size} // doubted again next time
		}
	}
	u.mu.Lock()
	defer u.mu.Unlock()
	u.sound[file.Key] = file
	return err
}

// uploadedSize returns the size that a checksum object records, or 0.
func (a *Archive) uploadedSize(ctx context.Context, marker bucket.Object) (int64, error) {
	if marker.Size == 0 {
		return 0, nil
	}
	text, err := a.readDocument(ctx, File{Key: marker.Key})
	if IsDamage(err) {
		return 0, nil
	}
	digits, complete := bytes.CutSuffix(text, []byte("\n"))
	size, _ := strconv.ParseInt(string(digits), 10, 64)
	if !complete {
		size = 0
	}
	return size, err
}

// readSegment accepts what it has no key for.
func (u *Auditor) readSegment(ctx context.Context, w *Stream, s xlog.Segment, end xlog.LSN) error {
	if !u.Archive.canRead(w.Key(s.Start)) {
		return nil
	}
	u.download.Lock()
	defer u.download.Unlock()
	if _, err := w.ReadSegment(ctx, s, end); !errors.Is(err, ErrEncrypted) {
		return err
	}
	return nil
}

func (a *Archive) canRead(key string) bool {
	return len(a.identities) > 0 || !strings.HasSuffix(key, ageSuffix)
}
