package archive

import (
	"bytes"
	"errors"
	"io/fs"
	"testing"
	"time"

	"filippo.io/age"

	"github.com/holdfast-db/holdfast/internal/archive/archiveapi"
	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
)

var (
	testIdentity = Identity{SystemID: 1, SegmentSize: testSegment}
	firstSegment = wal.SegmentAt(1, testSegment, testSegment)
)

// writtenArchive has a tail for each letter. An upper-case one has a commit.
func writtenArchive(t *testing.T, letters string, encrypted bool) *Archive {
	o := Options{Options: bucket.Options{URL: "file://" + t.TempDir()}}
	if key, _ := age.GenerateHybridIdentity(); encrypted {
		o.AgeRecipients = []string{key.Recipient().String()}
	}
	a, err := Open(t.Context(), o, "shop")
	if err == nil {
		_, err = a.Claim(t.Context(), testIdentity)
	}
	data, last := []byte(letters), time.Time{}
	for i := 0; err == nil && i < len(data); i++ {
		if data[i] < 'a' {
			last = hour(i)
		}
		err = a.PutTail(t.Context(), firstSegment, 1, firstSegment.Start+xlog.LSN(i), data[i:i+1], last, Digest(data[:i+1]))
	}
	if err != nil {
		t.Fatal(err)
	}
	return a
}

func TestCompareNeedsNoPrivateKey(t *testing.T) {
	for name, c := range map[string]struct {
		archived, local string
		fork            int // 0: none
		want            Relation
	}{
		"no WAL":                      {"", "AB", 0, Empty},
		"behind":                      {"AB", "ABC", 0, Contained},
		"ahead":                       {"ABC", "AB", 0, Conflict},
		"overtaken":                   {"ABC", "AXCDE", 0, Conflict},
		"overtaken, then a failover":  {"ABC", "AXCDE", 4, Conflict},
		"an unfinished record is cut": {"ABc", "ABX", 2, Contained},
		"a commit is cut":             {"ABC", "ABX", 2, Forked},
		"other WAL before the fork":   {"ABC", "AXY", 2, Conflict},
		"removed from pg_wal":         {"AB", "", 0, Unknown},
	} {
		own := LocalWAL{History: xlog.History{{Timeline: 1}}, Passed: func(xlog.Segment) bool { return true }}
		if c.fork != 0 {
			own.History, _ = xlog.ParseHistory(2, []byte("1\t"+(firstSegment.Start+xlog.LSN(c.fork)).String()+"\n"))
		}
		own.Read = func(from, to xlog.LSN) ([]byte, error) {
			if c.local == "" {
				return nil, fs.ErrNotExist
			}
			return append([]byte(c.local), make([]byte, 8)...)[from-firstSegment.Start : to-firstSegment.Start], nil
		}
		x, err := writtenArchive(t, c.archived, true).ListWAL(t.Context(), testIdentity, xlog.Segment{})
		if err != nil {
			t.Fatal(err)
		}
		if got, err := x.Compare(t.Context(), own); err != nil || got.Relation != c.want {
			t.Errorf("%s: %+v, %v", name, got, err)
		}
	}
}

func TestAdmit(t *testing.T) {
	lost, rival := &archiveapi.Divergence{}, &archiveapi.Divergence{Rival: true}
	for name, c := range map[string]struct {
		Standing
		want [5]Admission // by Relation
	}{
		"running":           {Standing{}, [5]Admission{Admit, Admit, Admit, Ask, Refuse}},
		"cold":              {Standing{Cold: true}, [5]Admission{Admit, Ask, Ask, Refuse, Refuse}},
		"recovered":         {Standing{Cold: true, Forced: 22}, [5]Admission{Admit, Ask, Ask, Ask, Refuse}},
		"recovered earlier": {Standing{Cold: true, Forced: 2}, [5]Admission{Admit, Ask, Ask, Refuse, Refuse}},
		"refused before":    {Standing{Refused: lost}, [5]Admission{Admit, Ask, Refuse, Refuse, Refuse}},
		"met a rival":       {Standing{Refused: rival, Forced: 22}, [5]Admission{Admit, Refuse, Refuse, Refuse, Refuse}},
	} {
		for r, want := range c.want {
			if got := c.Admit(Comparison{Relation: Relation(r), Shared: 2}); got != want {
				t.Errorf("%s, relation %d: %d, want %d", name, r, got, want)
			}
		}
	}
}

func TestTwoHistoriesAreNeverMixed(t *testing.T) {
	ctx, a := t.Context(), writtenArchive(t, "AB", false)
	for other, want := range map[string]error{"A": nil, "ABC": nil, "AX": ErrOtherCluster, "AXY": ErrOtherCluster, "X": ErrOtherCluster} {
		if _, err := Copy(ctx, writtenArchive(t, other, false), a, nil); !errors.Is(err, want) {
			t.Errorf("a copy to %s: %v", other, err)
		}
	}
	if _, err := new(Mirror).Update(ctx, writtenArchive(t, "ABC", false), a, Unknown); !errors.Is(err, ErrOtherCluster) {
		t.Errorf("a mirror that is ahead: %v", err)
	}
	mirror, unreadable := writtenArchive(t, "", true), writtenArchive(t, "", true)
	if err := unreadable.PutSegments(ctx, []SegmentData{{firstSegment, make([]byte, testSegment)}}); err != nil {
		t.Fatal(err)
	}
	for i, want := range []error{nil, ErrOtherCluster} {
		if _, err := new(Mirror).Update(ctx, mirror, []*Archive{writtenArchive(t, "A", true), unreadable}[i], Unknown); !errors.Is(err, want) {
			t.Errorf("source %d of a mirror: %v", i, err)
		}
	}

	err := a.PutTail(ctx, firstSegment, 1, firstSegment.Start+2, []byte("Y"), hour(3), Digest([]byte("AXY")))
	c, loadErr := a.Load(ctx, 0)
	if err = errors.Join(err, loadErr); err != nil {
		t.Fatal(err)
	}
	if data, err := c.WAL.ReadSegment(ctx, firstSegment, c.WAL.End); !IsDamage(err) {
		t.Errorf("tails of two writers: %q, %v", data, err)
	}
	for i, want := range []error{nil, nil, archiveapi.ErrDiverged} {
		if err := a.PutSegments(ctx, []SegmentData{{firstSegment, bytes.Repeat([]byte{byte(i / 2)}, testSegment)}}); !errors.Is(err, want) {
			t.Errorf("upload %d of a segment: %v", i, err)
		}
	}
}

func TestOneOfTwoStartingWritersYields(t *testing.T) {
	t.Parallel()
	a, admitted := writtenArchive(t, "A", false), make(chan bool)
	for range 2 {
		go func() {
			life, err := a.AskWriter(t.Context(), testIdentity, archiveapi.Tip{Timeline: 1, End: firstSegment.Start + 1}, 0)
			if q, _ := a.ReadQuestion(t.Context()); err == nil && life == Silent {
				_, err = a.Answer(t.Context(), q)
			}
			if err != nil {
				t.Error(err)
			}
			admitted <- life == Silent
		}()
	}
	if first, second := <-admitted, <-admitted; first == second {
		t.Errorf("both were admitted: %t", first)
	}
}

func TestStartsTellAnotherHistoryFromAGap(t *testing.T) {
	x, err := writtenArchive(t, "aBCd", false).ListWAL(t.Context(), testIdentity, xlog.Segment{})
	if err != nil {
		t.Fatal(err)
	}
	for name, c := range map[string]struct {
		start archiveapi.ColdStart
		want  Relation
	}{
		"the archive has that commit":       {archiveapi.ColdStart{Timeline: 1, End: firstSegment.Start + 3, Commit: hour(2)}, Unknown},
		"the archive ends before the start": {archiveapi.ColdStart{Timeline: 1, End: firstSegment.Start + 5, Commit: hour(9)}, Unknown},
		"a start of another timeline":       {archiveapi.ColdStart{Timeline: 2, End: firstSegment.Start + 2, Commit: hour(9)}, Unknown},
		"only older commits follow it":      {archiveapi.ColdStart{Timeline: 1, End: firstSegment.Start + 2, Commit: hour(9)}, Conflict},
	} {
		own := LocalWAL{History: xlog.History{{Timeline: 1}}, Passed: func(xlog.Segment) bool { return true }, Starts: []archiveapi.ColdStart{c.start},
			Read: func(_, _ xlog.LSN) ([]byte, error) { return nil, fs.ErrNotExist }}
		if got, err := x.Compare(t.Context(), own); err != nil || got.Relation != c.want {
			t.Errorf("%s: %+v, %v", name, got, err)
		}
	}
}
