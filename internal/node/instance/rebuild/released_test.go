package rebuild

import (
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/archive/pagelist"
	"github.com/holdfast-db/holdfast/internal/node/instance/datadir"
	"github.com/holdfast-db/holdfast/internal/node/instance/disklayout"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgenv"
	"github.com/holdfast-db/holdfast/internal/sys/fileops"
	"github.com/holdfast-db/holdfast/internal/testutil/released"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// envWithoutData returns the environment of a node whose data directory does not exist.
func envWithoutData(t *testing.T, stateDir string) *pgenv.Env {
	log := slog.New(slog.DiscardHandler)
	return &pgenv.Env{Config: pgenv.Config{StateDir: stateDir, DataDir: filepath.Join(t.TempDir(), "pg"), Alarms: alarm.NewBoard(log)}, Log: log}
}

// TestRecordRebuildFiles takes the steps that leave a release's files: see released.Record.
func TestRecordRebuildFiles(t *testing.T) {
	testenv.SkipUnlessLong(t)
	en := envWithoutData(t, t.TempDir())
	data := en.DataDir
	err := errors.Join(os.MkdirAll(data+"/pg_tblspc", 0o700), os.Symlink("/mnt/wal", data+"/pg_wal"),
		os.Symlink("/mnt/fast", data+"/pg_tblspc/16400"), os.Symlink("/var/log/orders", data+"/log"))
	if err != nil {
		t.Fatal(err)
	}
	datadir.New(en, nil).RecordLayout()
	keep := (&Rebuilder{Env: en}).keepEmptiedPages("b")
	page := []byte(strings.Repeat("a page.\n", pagelist.PageSize/8))
	if err := errors.Join(keep(pagelist.Path{Name: "base/5/16384"}, 7, page), (&Rebuilder{Env: en}).SetFullCopy(true)); err != nil {
		t.Fatal(err)
	}
	released.RecordDir(t, "rebuild", en.StateDir, func(string) bool { return true })
}

// The node has lost its data directory. Its next clone must be a full one, into the same locations.
func TestReleasedRebuildFiles(t *testing.T) {
	released.EachWith(t, "rebuild", func(t *testing.T, r released.Release) {
		en := envWithoutData(t, r.Copy(t, "rebuild"))
		released.Decode[disklayout.Layout](t, r.Read(t, "rebuild/layout.json"))
		want := disklayout.Layout{Format: 1, WAL: "/mnt/wal", Tablespaces: map[uint32]string{16400: "/mnt/fast"}, Links: map[string]string{"log": "/var/log/orders"}}
		if got, current := datadir.New(en, nil).RecordLayout(); current || !reflect.DeepEqual(got, want) {
			t.Errorf("layout %+v (current %v), want %+v", got, current, want)
		}
		if !fileops.Exists((&Rebuilder{Env: en}).fullCopyPath()) {
			t.Error("the request for a full copy is not found")
		}
		(&Rebuilder{Env: en}).CheckReplacedPages()
		if text := en.Alarms.Active()["pages-replaced"]; !strings.Contains(text, "base-5-16384-block-7") {
			t.Errorf("the alarm about replaced pages is %q", text)
		}
	})
}
