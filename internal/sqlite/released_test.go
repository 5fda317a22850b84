package sqlite

import (
	"os"
	"path/filepath"
	"reflect"
	"testing"

	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/testutil/released"
)

func TestReleasedFields(t *testing.T) {
	var s released.Schema
	s.Add("state", reflect.TypeFor[state]())
	s.Add("epoch", reflect.TypeFor[replica.Epoch]())
	s.Add("heartbeat", reflect.TypeFor[replica.Heartbeat]())
	s.Add("promotion-request", reflect.TypeFor[promotionRequest]())
	s.Add("promotion-reply", reflect.TypeFor[promotionReply]())
	s.Add("report", reflect.TypeFor[replica.Report]())
	s.Add("notifier", reflect.TypeFor[replica.Notifier]())
	s.Add("promise-request", reflect.TypeFor[promiseRequest]())
	states := released.Values("heartbeat.state", replica.Starting, replica.Running, replica.Stopping, replica.Stopped)
	released.Keeps(t, "fields/sqlite.txt", append(s.Fields, states...))
}

func TestReleasedLocalState(t *testing.T) {
	released.EachWith(t, "sqlite", func(t *testing.T, r released.Release) {
		for _, role := range []string{rolePrimary, roleStandby} {
			released.Decode[state](t, r.Read(t, "sqlite/"+role+"/app.db-holdfast/state.json"))
			s, err := readState(r.Copy(t, "sqlite/"+role) + "/app.db")
			if err != nil || s.Role != role || role == roleStandby && (s.Position.Epoch != 2 || s.Checksum == 0 || s.Source.URL == "") {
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
			released.Decode[state](t, text)
		}
	})
}
