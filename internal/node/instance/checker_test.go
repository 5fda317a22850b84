package instance

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/holdfast-db/holdfast/internal/postgres/wal"
)

func TestConfiguredLimits(t *testing.T) {
	dir := t.TempDir()
	if err := os.Mkdir(filepath.Join(dir, "conf.d"), 0o700); err != nil {
		t.Fatal(err)
	}
	for name, text := range map[string]string{
		"postgresql.conf":      "max_connections = 50\n#max_worker_processes = 1\ninclude_dir 'conf.d'\n" + includeLine,
		"conf.d/1.conf":        "MAX_CONNECTIONS 0x40 # comment\r\nmax_locks_per_transaction=70\r\n",
		"conf.d/2.conf.bak":    "max_connections = 1",
		durableName:            "max_wal_senders = 16",
		"postgresql.auto.conf": "max_locks_per_transaction = '128'\ninclude 'postgresql.auto.conf'",
	} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	en := &env{cfg: envConfig{DataDir: dir}}
	if got, want := readConfFiles(en, nil).limits(), (wal.Limits{64, 8, 16, 0, 128}); got != want {
		t.Errorf("limits %v, want %v", got, want)
	}
}

func TestShortage(t *testing.T) {
	for _, c := range []struct {
		sizeMB, freeMB, inodes, freeInodes uint64
		tablespace                         bool
		want                               shortage
	}{
		{1000, 500, 0, 0, false, shortage{}},
		{1000, 100, 9000, 900, false, shortage{"100 MB", false, false}},
		{1000, 3, 9000, 100, false, shortage{"3 MB", true, false}},
		{1000, 500, 9000, 100, false, shortage{"100 inodes", false, false}},
		{1000, 100, 9000, 0, false, shortage{"0 inodes", true, true}},
		{1000, 0, 9000, 900, false, shortage{"0 MB", true, true}},
		{64, 10, 9000, 900, true, shortage{}},
		{64, 0, 9000, 900, true, shortage{"0 MB", true, false}},
	} {
		st := unix.Statfs_t{Bsize: 1 << 20, Blocks: c.sizeMB, Bavail: c.freeMB, Files: c.inodes, Ffree: c.freeInodes}
		if got := shortageOf(st, c.tablespace); got != c.want {
			t.Errorf("%+v: got %+v", c, got)
		}
	}
}

func FuzzFatalIn(f *testing.F) {
	for log, want := range map[string]string{
		"[1] LOG:  bad value\n[1] FATAL:  file contains errors\n":                                                         "FATAL:  file contains errors; bad value",
		"FATAL:  cause\nFATAL:  the database system is starting up\nHINT:  x":                                             "FATAL:  cause",
		"[2] FATAL:  cause\n[2] HINT:  fix\n[3] FATAL:  other\n[1] LOG:  startup process (PID 2) exited with exit code 1": "FATAL:  cause; fix",
	} {
		if got := fatalIn(log, "1"); got != want {
			f.Errorf("got %q, want %q", got, want)
		}
		f.Add(log)
	}
	f.Fuzz(func(t *testing.T, log string) {
		if got := fatalIn(log, "1"); strings.Contains(got, "\n") {
			t.Errorf("several lines: %q", got)
		}
	})
}
