package dbfile

import (
	"bytes"
	"errors"
	"io"
	"os"
	"path/filepath"
	"testing"

	"github.com/superfly/ltx"
)

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// increment is transaction 2 of a database of that many pages. It fills one page.
func increment(t *testing.T, pages, page uint32, fill byte) *io.SectionReader {
	var buf bytes.Buffer
	enc, err := ltx.NewEncoder(&buf)
	check(t, err)
	check(t, enc.EncodeHeader(ltx.Header{Version: ltx.Version, Flags: ltx.HeaderFlagNoChecksum, PageSize: 4096, Commit: pages, MinTXID: 2, MaxTXID: 2}))
	check(t, enc.EncodePage(ltx.PageHeader{Pgno: page}, bytes.Repeat([]byte{fill}, 4096)))
	check(t, enc.Close())
	return io.NewSectionReader(bytes.NewReader(buf.Bytes()), 0, int64(buf.Len()))
}

func newCopy(t *testing.T, schema string) *Copy {
	path := filepath.Join(t.TempDir(), "db")
	db, err := connect(path, "")
	check(t, err)
	_, err = db.ExecContext(t.Context(), schema)
	check(t, errors.Join(err, db.Close()))
	sum, err := MakeCopy(path)
	check(t, err)
	c, err := OpenCopy(path, sum)
	check(t, err)
	t.Cleanup(c.Close)
	return c
}

func TestCutDownloadIsRejected(t *testing.T) {
	file := increment(t, 2, 2, 'a')
	check(t, VerifyLTX(file, 2))
	for size := range file.Size() {
		if VerifyLTX(io.NewSectionReader(file, 0, size), 2) == nil {
			t.Errorf("accepted %d of %d bytes", size, file.Size())
		}
	}
	if VerifyLTX(file, 3) == nil {
		t.Error("accepted another transaction")
	}
}

func TestChecksumFollowsUpdates(t *testing.T) {
	c := newCopy(t, "CREATE TABLE t (x)")
	for i, file := range []*io.SectionReader{increment(t, 200, 150, 'a'), increment(t, 200, 1, 'b'), increment(t, 3, 3, 'c')} {
		check(t, apply(c, []*io.SectionReader{file}))
		if ok, err := c.Intact(); !ok || err != nil {
			t.Fatalf("after update %d: %v", i, err)
		}
	}
	_, err := c.f.WriteAt([]byte{1}, 9000)
	check(t, err)
	check(t, apply(c, []*io.SectionReader{increment(t, 3, 3, 'd')}))
	if ok, _ := c.Intact(); ok {
		t.Error("an update hid another program's write")
	}
}

// Standbys store the checksum, so its definition is part of the state's format.
func TestChecksumIsStable(t *testing.T) {
	if got := checksum(bytes.Repeat([]byte("holdfast"), 512), 0); got != 258866537932 {
		t.Errorf("checksum is %d", got)
	}
}

func TestUpdateWaitsForReaders(t *testing.T) {
	c := newCopy(t, "CREATE TABLE t (x)")
	reader, err := Open(t.Context(), c.path)
	check(t, err)
	defer reader.Close()
	check(t, reader.Pin())
	files := []*io.SectionReader{increment(t, 2, 2, 'a')}
	if err := apply(c, files); !errors.Is(err, ErrLocked) {
		t.Fatal(err)
	}
	reader.Unpin()
	check(t, apply(c, files))
	if _, err := Check(t.Context(), c.path); !errors.Is(err, ErrCorrupt) {
		t.Errorf("check of a garbage page: %v", err)
	}
}

// Applications register functions, collations and modules that holdfast does not have.
func TestSchemaWithExtensions(t *testing.T) {
	c := newCopy(t, `CREATE TABLE t (x COLLATE nocase UNIQUE CHECK (length(x))); CREATE INDEX i ON t (length(x));
		INSERT INTO t VALUES ('a'); CREATE VIRTUAL TABLE v USING fts5 (x)`)
	data, err := os.ReadFile(c.path)
	check(t, err)
	for from, to := range map[string]string{"nocase": "french", "length": "custom", "fts5": "vec0"} {
		data = bytes.ReplaceAll(data, []byte(from), []byte(to))
	}
	check(t, os.WriteFile(c.path, data, 0o600))
	setSeal(t, c.path, Writable)
	_, err = Check(t.Context(), c.path)
	check(t, err)
	db, err := Open(t.Context(), c.path)
	check(t, err)
	defer db.Close()
	check(t, errors.Join(db.PrepareWrites(), db.Mark("id", 3)))
	if m, err := db.Marker(); m != (Marker{"id", 3, 1}) {
		t.Errorf("%+v, %v", m, err)
	}
}

func apply(c *Copy, files []*io.SectionReader) error {
	_, err := c.Apply(files)
	return err
}
