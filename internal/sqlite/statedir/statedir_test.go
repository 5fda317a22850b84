package statedir

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/holdfast-db/holdfast/internal/sqlite/errkind"
	"github.com/holdfast-db/holdfast/internal/sqlite/layout"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/testutil/released"
)

func TestStateFormat(t *testing.T) {
	s, err := Read("testdata/v1.db")
	check(t, err)
	if s.Role != replica.RoleStandby || s.Position != (replica.Position{Epoch: 2, TXID: 37}) || s.Checksum != 1<<64-1 || !s.Updating || s.Source.CAFile != "/etc/ca.pem" {
		t.Errorf("%+v", s)
	}
	db := filepath.Join(t.TempDir(), "db")
	check(t, os.Mkdir(db+layout.StateSuffix, 0o700))
	for _, text := range []string{"", "{}", `{"version":2,"node":"a","role":"primary"}`} {
		check(t, os.WriteFile(filepath.Join(db+layout.StateSuffix, stateFile), []byte(text), 0o600))
		if _, err := Read(db); !errors.Is(err, errkind.ErrInvalid) {
			t.Errorf("%q: %v", text, err)
		}
	}
}

func TestReleasedLocalState(t *testing.T) {
	released.EachWith(t, "sqlite", func(t *testing.T, r released.Release) {
		for _, role := range []string{replica.RolePrimary, replica.RoleStandby} {
			released.Decode[State](t, r.Read(t, "sqlite/"+role+"/app.db-holdfast/state.json"))
			s, err := Read(r.Copy(t, "sqlite/"+role) + "/app.db")
			if err != nil || s.Role != role || role == replica.RoleStandby && (s.Position.Epoch != 2 || s.Checksum == 0 || s.Source.URL == "") {
				t.Errorf("the %s has %+v, %v", role, s, err)
			}
		}
	})
}

// Each host has a state for the catalog, and the standby has one for each of the two databases.
func TestReleasedDirectoryState(t *testing.T) {
	released.EachWith(t, "sqlite-directory", func(t *testing.T, r released.Release) {
		dir := r.Copy(t, "sqlite-directory")
		catalogs, _ := filepath.Glob(dir + "/*/.holdfast/catalog.db-holdfast/state.json")
		databases, _ := filepath.Glob(dir + "/standby/.holdfast/files/*/state.json")
		if len(catalogs) != 2 || len(databases) != 2 {
			t.Fatalf("states %q and %q", catalogs, databases)
		}
		for _, file := range append(catalogs, databases...) {
			text, err := os.ReadFile(file)
			if err != nil {
				t.Fatal(err)
			}
			released.Decode[State](t, text, "short_lease")
		}
	})
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
