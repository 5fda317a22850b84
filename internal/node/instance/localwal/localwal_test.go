package localwal

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgenv"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/sys/fileops"
)

var chain = []cluster.Branch{{Epoch: 1, Timeline: 1}, {Epoch: 3, Timeline: 4, Fork: 0x3800000}, {Epoch: 7, Timeline: 9, Fork: 0x5000000}}

func TestMayRestore(t *testing.T) {
	const size = 16 << 20
	for name, ok := range map[string]bool{
		"000000010000000000000001":         true,
		"000000010000000000000002":         true,
		"000000010000000000000003":         false, // the fork is within it: what comes after is another history's
		"000000010000000000000004":         false,
		"000000040000000000000003":         true,
		"000000040000000000000004":         true, // it ends where timeline 9 begins
		"000000040000000000000005":         false,
		"000000090000000000000005":         true,
		"000000090000000000000009":         true,
		"000000020000000000000002":         false,
		"00000004.history":                 true,
		"00000005.history":                 false,
		"../../etc/passwd":                 false,
		"0000000100000000000000010":        false,
		"000000010000000000000001.partial": false,
	} {
		if err := MayRestore(chain, name, size); (err == nil) != ok {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestRestore(t *testing.T) {
	run, state := t.TempDir(), t.TempDir()
	wf := &Files{Env: pgenv.New(t.Context(), pgenv.Config{RunDir: run, StateDir: state}, pgenv.User{}, nil)}
	const good, beyond = "000000010000000000000002", "000000010000000000000003"
	dir := filepath.Join(wf.SavedDir(), "20260101T000000")
	if err := os.MkdirAll(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(dir, "note.json"), []byte(`{"End": "0/5000000", "History": [{"Timeline": 1}]}`), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{good, beyond} {
		f, err := os.Create(filepath.Join(dir, name))
		if err != nil {
			t.Fatal(err)
		}
		if err := errors.Join(f.Truncate(16<<20), f.Close()); err != nil {
			t.Fatal(err)
		}
	}
	target := filepath.Join(run, "target")
	if err := Restore(run, state, good, target); !errors.Is(err, ErrNotRestored) {
		t.Fatalf("the register's history is not known yet: %v", err)
	}
	if err := wf.SetChain(chain); err != nil {
		t.Fatal(err)
	}
	wf.Exe = "/opt/it's/holdfast"
	if got, want := wf.RestoreCommand(), `'/opt/it'\''s/holdfast' wal-restore --run-dir '`+run+`' --state-dir '`+state+`' %f "%p"`; got != want {
		t.Fatalf("restore_command is %s, want %s", got, want)
	}
	if err := Restore(run, state, beyond, target); !errors.Is(err, ErrNotRestored) || fileops.Exists(target) {
		t.Fatalf("beyond the fork: %v", err)
	}
	if err := Restore(run, state, "000000010000000000000001", target); !errors.Is(err, ErrNotRestored) {
		t.Fatalf("what is not there: %v", err)
	}
	if err := Restore(run, state, good, target); err != nil || !fileops.Exists(target) {
		t.Fatal(err)
	}
	if err := os.Remove(filepath.Join(dir, good)); err != nil {
		t.Fatal(err)
	}
	if got := wf.RestoreCommand(); got != "" {
		t.Fatalf("nothing that is kept may be restored, and restore_command is %s", got)
	}
	text, err := os.ReadFile(filepath.Join(run, forksName))
	if err != nil {
		t.Fatal(err)
	}
	again, err := readForks(string(text))
	if err != nil || len(again) != len(chain) || again[2].Fork != chain[2].Fork || again[2].Timeline != 9 {
		t.Fatalf("%v: %v", again, err)
	}
}

func FuzzForks(f *testing.F) {
	f.Add("1 0/0\n4 0/3800000\n", "000000010000000000000001")
	f.Fuzz(func(t *testing.T, text, name string) {
		c, err := readForks(text)
		if err != nil {
			return
		}
		if MayRestore(c, name, 16<<20) == nil && len(c) == 0 {
			t.Fatalf("%q is restored on no history", name)
		}
	})
}

func FuzzWaldump(f *testing.F) {
	f.Add("pg_waldump: error: error in WAL record at 0/3000148: invalid record length at 0/3000180: wanted 24, got 0")
	f.Fuzz(func(t *testing.T, said string) {
		if at, ok := waldumpStop(said); !ok && at != 0 {
			t.Fatalf("%q", said)
		}
	})
}

func TestWaldumpStop(t *testing.T) {
	for _, said := range []string{"pg_waldump: error: error in WAL record at 0/3000148: invalid record length at 0/3000180: wanted 24, got 0",
		"pg_waldump: fatal: error in WAL record at 0/3000148: x"} { // 13, 14
		if at, ok := waldumpStop(said); !ok || at != 0x3000148 {
			t.Errorf("%q: %s", said, wal.Text(at))
		}
	}
	if _, ok := waldumpStop("pg_waldump: error: could not open file"); ok {
		t.Error("no record is named there")
	}
}

// TestReserve: whatever the files are called, they name ancestors only, and the
// numbers below the new one are taken.
func TestReserve(t *testing.T) {
	dir := t.TempDir()
	wf := &Files{Env: pgenv.New(t.Context(), pgenv.Config{DataDir: dir}, pgenv.User{}, nil)}
	if err := os.Mkdir(filepath.Join(dir, "pg_wal"), 0o700); err != nil {
		t.Fatal(err)
	}
	h := []cluster.Branch{{Timeline: 1}, {Timeline: 3, Fork: 0x100}, {Timeline: 5, Fork: 0x200}}
	flushed, err := wf.ReserveTimelines(h, 8)
	if err = errors.Join(err, flushed()); err != nil {
		t.Fatal(err)
	}
	for n := cluster.Timeline(2); n < 8; n++ {
		b, err := os.ReadFile(filepath.Join(dir, "pg_wal", wal.HistoryName(n)))
		if err != nil {
			t.Fatal(err)
		}
		want := []cluster.Branch{{Timeline: n}}
		if n == 3 || n == 5 {
			want = h[:(n+1)/2]
		}
		got, reserved, err := wal.ParseHistory(n, b)
		if err != nil || !slices.Equal(got, want) || reserved != (len(want) == 1) {
			t.Errorf("%d: %v (reserved %v), want %v: %v", n, got, reserved, want, err)
		}
	}
	if fileops.Exists(filepath.Join(dir, "pg_wal", wal.HistoryName(8))) {
		t.Error("the new one's own is Postgres's to write")
	}
	if err := wf.RemoveUnusedHistories(5, true); err != nil {
		t.Errorf("of a promotion that did not happen: %v", err)
	}
	left, _ := filepath.Glob(filepath.Join(dir, "pg_wal", "*"))
	if len(left) != 4 {
		t.Errorf("left: %v", left)
	}
}

// TestAsideBounds: the oldest goes when there is too much, and segments come in
// the order of their positions.
func TestAsideBounds(t *testing.T) {
	wf := &Files{Env: pgenv.New(t.Context(), pgenv.Config{StateDir: t.TempDir()}, pgenv.User{}, nil)}
	for _, name := range []string{"1", "2", "3", "4"} {
		dir := filepath.Join(wf.SavedDir(), name)
		if err := os.MkdirAll(dir, 0o700); err != nil {
			t.Fatal(err)
		}
		f, err := os.Create(filepath.Join(dir, "x"))
		if err != nil {
			t.Fatal(err)
		}
		if err := errors.Join(f.Truncate(SavedMaxEach), f.Close()); err != nil { // sparse
			t.Fatal(err)
		}
	}
	if _, err := wf.pruneSaved(); err != nil {
		t.Fatal(err)
	}
	if left, _ := os.ReadDir(wf.SavedDir()); len(left) != 3 || left[0].Name() != "2" {
		t.Fatalf("left: %v", left)
	}
	dir := t.TempDir()
	for _, name := range []string{"000000010000000000000002", "000000010000000000000003", "000000040000000000000003", "000000010000000000000004", "00000004.history"} {
		if err := os.WriteFile(filepath.Join(dir, name), nil, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	got, err := segmentsFrom(dir, 16<<20, 0x3000001, 0x4000000)
	if want := []string{"000000010000000000000003", "000000040000000000000003"}; err != nil || !slices.Equal(got, want) {
		t.Fatalf("%v, want %v: %v", got, want, err)
	}
}

// A standby was promoted by hand in segment 7, and the cluster began its own timeline 2 later.
func TestRestoreAfterManualPromotion(t *testing.T) {
	dir := t.TempDir()
	saved := filepath.Join(dir, "aside", "1")
	const note = `{"End": "0/900100", "History": [{"Timeline": 1}, {"Timeline": 2, "Fork": 7340100}]}`
	if err := errors.Join(os.MkdirAll(saved, 0o700), os.WriteFile(filepath.Join(saved, "note.json"), []byte(note), 0o600)); err != nil {
		t.Fatal(err)
	}
	for _, chain := range []string{"1 0/0\n", "1 0/0\n2 0/800100\n"} {
		for name, want := range map[string]error{
			"000000010000000000000006": nil,
			"000000010000000000000007": ErrNotRestored,
			"000000020000000000000008": ErrNotRestored,
			"00000002.history":         ErrNotRestored,
		} {
			err := errors.Join(os.WriteFile(filepath.Join(dir, forksName), []byte(chain), 0o600),
				os.WriteFile(filepath.Join(saved, name), make([]byte, 1<<20), 0o600))
			if err != nil {
				t.Fatal(err)
			}
			if err := Restore(dir, dir, name, filepath.Join(dir, "target")); !errors.Is(err, want) {
				t.Errorf("%s with history %q: got %v, want %v", name, chain, err, want)
			}
		}
	}
}
