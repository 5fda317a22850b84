package staging

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/holdfast-db/holdfast/internal/node/instance/datadir"
	"github.com/holdfast-db/holdfast/internal/node/instance/localwal"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgconf"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgenv"
	"github.com/holdfast-db/holdfast/internal/sys/fileops"
)

func newArea(t *testing.T) *Area {
	en := pgenv.New(t.Context(), pgenv.Config{DataDir: filepath.Join(t.TempDir(), "pg"), StateDir: t.TempDir()}, pgenv.User{}, nil)
	en.Major = 16
	config := pgconf.New(en, pgconf.Own{})
	return New(en, config, datadir.New(en, config), localwal.NewCache(en, nil, nil))
}

// makeData creates a data directory of the area's version at its path followed by suffix.
func makeData(t *testing.T, sa *Area, suffix, incarnation string) {
	t.Helper()
	dir := sa.DataDir + suffix
	err := errors.Join(os.Mkdir(dir, 0o700), os.WriteFile(dir+"/PG_VERSION", []byte("16\n"), 0o600),
		os.WriteFile(dir+"/holdfast.incarnation", []byte(incarnation+"\n"), 0o600))
	if err != nil {
		t.Fatal(err)
	}
}

// The suffixes are spelled out, because released versions leave these directories.
func TestCleanUpSparesWhatMayBeTheOnlyCopy(t *testing.T) {
	sa, left := newArea(t), []string{".holdfast-new", ".holdfast-old", ".holdfast-upgrade-link"}
	for _, suffix := range append(left, ".holdfast-upgrade") {
		makeData(t, sa, suffix, "2")
	}
	check := func(when string, want bool) {
		t.Helper()
		sa.CleanUp()
		for _, suffix := range left {
			if fileops.Exists(sa.DataDir+suffix) != want {
				t.Errorf("%s: %s exists: %t", when, suffix, !want)
			}
		}
	}
	check("without a data directory", true)
	if err := os.WriteFile(filepath.Join(sa.StateDir, "incarnation.next"), []byte("2\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	check("between two renames", true)
	makeData(t, sa, "", "1")
	check("with a data directory", false)
	if n, found := sa.Conversion(); !found || n != 2 {
		t.Errorf("the upgraded directory has incarnation %d, found: %t", n, found)
	}
}

func TestSwap(t *testing.T) {
	for name, swap := range map[string]func(*Area, string) error{"exchange": (*Area).swap, "two renames": (*Area).swapByRenames} {
		for _, hadData := range []bool{true, false} {
			sa := newArea(t)
			if hadData {
				makeData(t, sa, "", "1")
			}
			if err := swap(sa, sa.NewDir()); err == nil || sa.data.HasDataDir() != hadData {
				t.Errorf("%s without a staged directory: %v", name, err)
			}
			makeData(t, sa, ".holdfast-new", "2")
			if err := swap(sa, sa.NewDir()); err != nil || datadir.IncarnationIn(sa.DataDir) != 2 {
				t.Errorf("%s: %v, incarnation %d", name, err, datadir.IncarnationIn(sa.DataDir))
			}
			if kept := datadir.IncarnationIn(sa.NewDir()) == 1 || datadir.IncarnationIn(sa.oldDir()) == 1; kept != hadData {
				t.Errorf("%s: the old directory is in the area: %t", name, kept)
			}
		}
	}
}
