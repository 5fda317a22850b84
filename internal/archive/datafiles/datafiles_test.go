package datafiles

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"go.uber.org/goleak"

	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func contents(size int) []byte {
	data := make([]byte, size)
	_, _ = rand.NewChaCha8([32]byte{byte(size)}).Read(data)
	return data
}

func newDir(t *testing.T, sizes map[string]int) Dir {
	d := Dir{Path: t.TempDir(), Version: "PG_15_1"}
	check(t, os.Mkdir(d.Path+"/pg_tblspc", 0o700))
	for name, size := range sizes {
		check(t, os.MkdirAll(filepath.Dir(d.Path+"/"+name), 0o700))
		check(t, os.WriteFile(d.Path+"/"+name, contents(size), 0o600))
	}
	return d
}

func TestList(t *testing.T) {
	sizes := map[string]int{}
	for name := range strings.FieldsSeq(`base/5/PG_VERSION base/5/10 base/5/10.2 base/5/10_vm base/5/010 base/5/11 base/5/11.1 base/5/11_fsm base/5/11_init base/5/t3_12
		base/5/pg_internal.init base/pgsql_tmp/x global/pg_control global/13 pg_wal/000000010000000000000001 pg_replslot/s/state pg_xact/10 postmaster.pid standby.signal
		inside/PG_15_1/5/14 inside/PG_14_1/5/14`) {
		sizes[name] = 1
	}
	d := newDir(t, sizes)
	check(t, errors.Join(os.Symlink(d.Path+"/inside", d.Path+"/pg_tblspc/20"), os.Symlink("/nowhere", d.Path+"/pg_tblspc/21"), os.Symlink("/etc/hostname", d.Path+"/link")))
	l, err := d.List()
	check(t, err)
	var got []string
	for _, f := range l.Files {
		text := f.InDataDir()
		if f.Fork != NoFork {
			text += fmt.Sprint(f.Relation, f.Fork, f.FirstBlock)
		}
		got = append(got, text)
	}
	const want = "pg_tblspc/20/PG_15_1, pg_tblspc/20/PG_15_1/5, pg_tblspc/20/PG_15_1/5/14{20 5 14} 1 0, base, base/5, base/5/010, base/5/10{1663 5 10} 1 0, " +
		"base/5/10.2{1663 5 10} 1 262144, base/5/10_vm{1663 5 10} 2 0, base/5/11_init{1663 5 11} 3 0, base/5/PG_VERSION, global, global/13{1664 0 13} 1 0, " +
		"inside, pg_replslot, pg_tblspc, pg_wal, pg_wal/archive_status, pg_xact, pg_xact/10"
	if text := strings.Join(got, ", "); text != want {
		t.Errorf("got  %s\nwant %s", text, want)
	}
	if rest := fmt.Sprint(l.Skipped, len(l.Tablespaces), l.Found[xlog.Relation{Tablespace: 1663, Database: 5}], l.Found[xlog.Relation{Tablespace: 21}]); rest != "[link] 1 true false" {
		t.Error(rest)
	}
}

func TestReadFilesThatChangeAfterTheListing(t *testing.T) {
	const large = 300*pageSize + 100
	d := newDir(t, map[string]int{"base/5/10": large, "base/5/11": large, "base/5/12": large, "base/5/13": large, "base/5/14": 0, "gone": 5, "replaced": 5, "empty": 0})
	l, err := d.List()
	check(t, err)
	check(t, errors.Join(os.Truncate(d.Path+"/base/5/11", pageSize), os.Remove(d.Path+"/base/5/12"), os.Remove(d.Path+"/gone"), os.WriteFile(d.Path+"/replaced", contents(large), 0o600)))
	sparse := make([]byte, large)
	for at := 0; at < large; at += 3 * pageSize {
		copy(sparse[at:], contents(large)[at:min(at+pageSize, large)])
	}
	want := map[string][]byte{"base/5/10": contents(large), "base/5/11": append(contents(large)[:pageSize], make([]byte, large-pageSize)...),
		"base/5/12": make([]byte, large), "base/5/13": sparse, "base/5/14": {}, "replaced": contents(large), "empty": {}}

	r := &Reader{Dir: d, Jobs: 1, Next: func(f *File, page int64) int64 {
		if f.Relation.Number == 13 {
			return (page + 2) / 3 * 3
		}
		return page
	}}
	got := map[string][]byte{}
	check(t, r.Read(t.Context(), l.Files, func(p Piece) error {
		if got[p.File.Name] == nil && !p.File.Dir {
			got[p.File.Name] = make([]byte, p.File.Size)
		}
		copy(got[p.File.Name][p.First*pageSize:], p.Data)
		return nil
	}))
	for name, data := range want {
		if got[name] == nil || !bytes.Equal(got[name], data) {
			t.Errorf("%s differs", name)
		}
	}
	if len(got) != len(want) {
		t.Errorf("read %d files, want %d", len(got), len(want))
	}
}

func TestReadEndsAtTheFirstError(t *testing.T) {
	d := newDir(t, map[string]int{"base/5/10": 2000 * pageSize})
	l, err := d.List()
	check(t, err)
	refused := errors.New("refused")
	if err := (&Reader{Dir: d, Jobs: 1}).Read(t.Context(), l.Files, func(Piece) error { return refused }); !errors.Is(err, refused) {
		t.Errorf("after an error of visit: %v", err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	if err := (&Reader{Dir: d, Jobs: 1}).Read(ctx, l.Files, func(Piece) error { cancel(); return nil }); !errors.Is(err, context.Canceled) {
		t.Errorf("after a cancellation: %v", err)
	}
	d.As = func(func() error) error { return refused }
	if err := (&Reader{Dir: d, Jobs: 1}).Read(t.Context(), l.Files, func(Piece) error { return nil }); !errors.Is(err, refused) {
		t.Errorf("without the user's permissions: %v", err)
	}
}

// No two names may stand for the same pages.
func FuzzRelationName(f *testing.F) {
	for _, name := range []string{"16384", "16384.1", "16384_vm.2", "t3_16384_fsm", "016384", "16384.0", "16384.32768", "4294967296", "1_"} {
		f.Add(name)
	}
	f.Fuzz(func(t *testing.T, name string) {
		r := parseRelationName(name)
		if r.fork != MainFork || r.temporary {
			return
		}
		want := strings.TrimSuffix(fmt.Sprint(r.number, ".", r.firstBlock/segmentBlocks), ".0")
		if name != want {
			t.Errorf("%q stands for %q", name, want)
		}
	})
}
