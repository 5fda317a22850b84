package archive

import (
	"bufio"
	"bytes"
	"io"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/klauspost/compress/snappy"
	"github.com/klauspost/compress/zstd"

	"github.com/holdfast-db/holdfast/internal/archive/archiveapi"
	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/infra/bucket/buckettest"
)

// These literals are format 1. They must stay readable.
func TestFormat1(t *testing.T) {
	a, err := Open(t.Context(), Options{Options: bucket.Options{URL: "file://" + t.TempDir()}}, "shop")
	if err != nil {
		t.Fatal(err)
	}
	const data = `{"system_id":"7","wal_segment_bytes":4194304,"encrypted":false}`
	identity := func(format string) []byte {
		return []byte(`{"format":` + format + `,"sha256":"` + checksum([]byte(format+"\n"+data)) + `","data":` + data + `}`)
	}
	buckettest.Put(t, a.Bucket, "holdfast/identity.json", identity("1"))
	for _, key := range format1Keys {
		buckettest.Put(t, a.Bucket, key, nil)
	}
	c, err := a.Load(t.Context(), 0)
	if err != nil {
		t.Fatal(err)
	}
	end, until := c.WAL.Reach(8 << 20)
	if gaps := c.WAL.Gaps(4 << 20); end != 0xC00100 || until.Unix() != 1772330401 || len(gaps) != 1 || !gaps[0].Recorded || c.WAL.LastArchived().End != 12<<20 {
		t.Errorf("WAL up to %s at %s, gaps %v", end, until, gaps)
	}
	if want := []archiveapi.Tip{{Timeline: 1, End: end, LastCommit: until}}; !reflect.DeepEqual(c.Lost, want) {
		t.Errorf("lost commits %+v", c.Lost)
	}
	if s, ok := c.SettingsAt(Backup{}, end, time.Time{}); !ok || s.LSN != 12<<20 || s.Time.Unix() != 1772330400 {
		t.Errorf("settings %+v", s)
	}
	buckettest.Put(t, a.Bucket, "holdfast/identity.json", identity("2"))
	if _, err := a.Load(t.Context(), 0); err == nil || !strings.Contains(err.Error(), "upgrade holdfast") {
		t.Errorf("format 2: %v", err)
	}
}

var format1Keys = []string{
	"holdfast/gaps/000000010000000000000001-0000000000800000",
	"wals/0000000100000000/000000010000000000000002.gz",
	"holdfast/checksums/0000000100000000/000000010000000000000002-1772330400000000-" + checksum(nil),
	"holdfast/tail/000000010000000000000003-0000000000000001-00000000-00000100-1772330401000000.gz",
	"holdfast/tail/000000010000000000000003-0000000000000001-00000000-00000080-1772330400500000-57.gz",
	"holdfast/tail/000000010000000000000003-0000000000000001-00000080-00000100-1772330401000000-57-e3b0c44298fc1c14.gz",
	"holdfast/lost/00000001-0000000000C00100-1772330401000000",
	"holdfast/settings/00000001-1772330400000000-0000000000C00000.json.gz",
}

func FuzzKeys(f *testing.F) {
	for _, key := range format1Keys {
		f.Add(key)
	}
	f.Fuzz(func(t *testing.T, key string) {
		x := newIndex(nil, Identity{SegmentSize: testSegment})
		for _, add := range []func(bucket.Object){x.addTail, x.addChecksum, x.addGap, x.addFile} {
			add(bucket.Object{Key: key})
		}
		parseSettings(bucket.Object{Key: key})
		parseLost([]bucket.Object{{Key: key}})
		x.dropInterruptedBatch()
		x.Tip()
		for s, e := range x.segments {
			if e.reached(s) > s.End {
				t.Errorf("%q reaches beyond its segment", key)
			}
		}
	})
}

func FuzzBackupInfo(f *testing.F) {
	info := Info{SystemID: 1, Version: 150013, SegmentSize: testSegment, Timeline: 1, EndTimeline: 2, BeginLSN: 40, EndLSN: testSegment, BeginTime: hour(1), EndTime: hour(2)}
	f.Add(string(info.format("shop")))
	f.Add(`tablespaces=[('fr\xfch', 1, "/it's"), ('\\', 2, 'ü')]`)
	f.Fuzz(func(t *testing.T, text string) {
		_, _ = parseInfo([]byte(text))
		want := info
		want.Label = strings.ToValidUTF8(text, "")
		want.Tablespaces = []archiveapi.Tablespace{{Name: want.Label, OID: 1, Location: want.Label}}
		if got, err := parseInfo(want.format("shop")); err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("got %+v, %v", got, err)
		}
	})
}

func TestOtherCompressions(t *testing.T) {
	encoder, _ := zstd.NewWriter(nil)
	var framed bytes.Buffer
	w := snappy.NewBufferedWriter(&framed)
	_, _ = w.Write([]byte("wal"))
	_ = w.Close()
	for key, stored := range map[string][]byte{"x": []byte("wal"), "x.zst": encoder.EncodeAll([]byte("wal"), nil), "x.snappy": framed.Bytes(), "x.lz4": nil} {
		var got []byte
		err := new(Archive).decode(t.Context(), key, bufio.NewReader(bytes.NewReader(stored)), 1, func(r io.Reader) (err error) { got, err = io.ReadAll(r); return err })
		if supported := stored != nil; IsDamage(err) || supported != (err == nil && string(got) == "wal") {
			t.Errorf("%s: %q, %v", key, got, err)
		}
	}
}
