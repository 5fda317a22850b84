package archive

import (
	"encoding/json"
	"errors"
	"path/filepath"
	"reflect"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/archive/archiveapi"
	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/testutil/released"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

func TestReleasedFields(t *testing.T) {
	var s released.Schema
	s.Add("chain.json", reflect.TypeFor[[]link]())
	s.Add("page_hashes.json", reflect.TypeFor[hashesInfo]())
	s.Add("pair.json", reflect.TypeFor[pair]())
	s.Add("pruned.json", reflect.TypeFor[pruned]())
	s.Add("writer.json", reflect.TypeFor[Question]())
	released.Keeps(t, "fields/archive.txt", s.Fields)
}

const releasedRecords = "archives/records"

var releasedLostTip = archiveapi.Tip{Timeline: 2, End: 0x3000148, LastCommit: time.Date(2026, 12, 1, 12, 0, 0, 0, time.UTC)}

func openDirectory(t *testing.T, dir, cluster string) *Archive {
	t.Helper()
	a, err := Open(t.Context(), Options{Options: bucket.Options{URL: "file://" + dir}}, cluster)
	if err != nil {
		t.Fatal(err)
	}
	return a
}

// TestRecordWriterRecords takes the steps that leave a release's files: see released.Record. The
// archive "answered" has a writer and a copy. The archive "refused" has met another history.
func TestRecordWriterRecords(t *testing.T) {
	testenv.SkipUnlessLong(t)
	ctx, dir := t.Context(), t.TempDir()
	answered, refused := openDirectory(t, dir, "answered"), openDirectory(t, dir, "refused")
	_, err := answered.Answer(ctx, Question{ID: "question"})
	if err := errors.Join(err, putJSON(ctx, answered, pairKey, pair{ID: "pair"}), refused.NoteRefusal(ctx), refused.PutLost(ctx, releasedLostTip)); err != nil {
		t.Fatal(err)
	}
	released.RecordDir(t, releasedRecords, dir, func(string) bool { return true })
}

// The readers take a record that they cannot parse for a missing one, so the test checks the values.
func TestReleasedWriterRecords(t *testing.T) {
	released.EachWith(t, releasedRecords, func(t *testing.T, r released.Release) {
		ctx, dir := t.Context(), r.Copy(t, releasedRecords)
		answered, refused := openDirectory(t, dir, "answered"), openDirectory(t, dir, "refused")
		if q, err := answered.ReadQuestion(ctx); err != nil || q != (Question{ID: "question", Answered: true}) {
			t.Errorf("the answer is %+v, %v", q, err)
		}
		if q, err := refused.ReadQuestion(ctx); err != nil || q.ID == "" || !q.Refused || q.Answered {
			t.Errorf("the refusal is %+v, %v", q, err)
		}
		if p, err := answered.readPair(ctx); err != nil || p.ID != "pair" {
			t.Errorf("the pair is %+v, %v", p, err)
		}
		objects, err := refused.Bucket.List(ctx, lostDir, "")
		if lost := parseLost(objects); err != nil || len(lost) != 1 || lostKey(lost[0]) != lostKey(releasedLostTip) {
			t.Errorf("the lost commits are %+v, %v", lost, err)
		}
		for _, name := range []string{"answered", "refused"} {
			var e envelope
			if err := json.Unmarshal(r.Read(t, filepath.Join(releasedRecords, name, writerKey)), &e); err != nil {
				t.Fatal(err)
			}
			released.Decode[Question](t, e.Data)
		}
	})
}

// A cluster rolled back from timeline 1. Of its archive, only the records are kept here.
func TestReleasedRollbackRecord(t *testing.T) {
	released.EachWith(t, "archives/rolled-back", func(t *testing.T, r released.Release) {
		a := openDirectory(t, r.Copy(t, "archives/rolled-back"), "test")
		objects, err := a.Bucket.List(t.Context(), lostDir, "")
		rollbacks := parseRollbacks(objects)
		if err != nil || len(rollbacks) != 1 {
			t.Fatalf("the rollbacks are %+v, %v", rollbacks, err)
		}
		if got := rollbacks[0]; got.Timeline != 1 || got.End == 0 || got.LastCommit.IsZero() || got.Backup == "" {
			t.Errorf("the rollback is %+v", got)
		}
	})
}
