package pgconf

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/node/instance/pgenv"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
)

func TestArchiveCommandAcceptsIdenticalFile(t *testing.T) {
	for _, command := range []string{"test ! -f a-%f && cp %p a-%f", `[ ! -e "a %f.gz" ] && gzip <%p >"a %f.gz"`} {
		dir := t.TempDir()
		for i, contents := range []string{"same", "same", "other"} {
			if err := os.WriteFile(filepath.Join(dir, "wal"), []byte(contents), 0o600); err != nil {
				t.Fatal(err)
			}
			cmd := exec.CommandContext(t.Context(), "sh", "-c", strings.NewReplacer("%f", "01", "%p", "wal").Replace(wrapArchiveCommand(command)))
			cmd.Dir = dir
			if out, err := cmd.CombinedOutput(); (err == nil) != (contents == "same") {
				t.Errorf("%s, run %d: %v %s", command, i+1, err, out)
			}
		}
	}
}

func TestSlotCapFollowsDisk(t *testing.T) {
	const gb = 1 << 30
	for disk, want := range map[int64]int64{0: gb, 2 * gb: gb, 20 * gb: 5 * gb, 60 * gb: 10 * gb, 1000*gb + 12345: 100 * gb} {
		if got := slotCapFor(disk); got != want {
			t.Errorf("a disk of %d GB gives %d bytes, want %d", disk/gb, got, want)
		}
	}
}

func TestConfiguredLimits(t *testing.T) {
	dir := t.TempDir()
	if err := os.Mkdir(filepath.Join(dir, "conf.d"), 0o700); err != nil {
		t.Fatal(err)
	}
	for name, text := range map[string]string{
		"postgresql.conf":      "max_connections = 50\n#max_worker_processes = 1\ninclude_dir 'conf.d'\n" + includeLine,
		"conf.d/1.conf":        "MAX_CONNECTIONS 0x40 # comment\r\nmax_locks_per_transaction=70\r\n",
		"conf.d/2.conf.bak":    "max_connections = 1",
		DurableName:            "max_wal_senders = 16",
		"postgresql.auto.conf": "max_locks_per_transaction = '128'\ninclude 'postgresql.auto.conf'",
	} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	en := &pgenv.Env{Config: pgenv.Config{DataDir: dir}}
	if got, want := Read(en, nil).Limits(), (wal.Limits{64, 8, 16, 0, 128}); got != want {
		t.Errorf("limits %v, want %v", got, want)
	}
}

func TestPermitKeepsCommitDelay(t *testing.T) {
	if p := (Permit{CommitDelay: 195 * time.Microsecond}); parsePermit(p.text()) != p {
		t.Error("the next agent would not withdraw the delay")
	}
}
