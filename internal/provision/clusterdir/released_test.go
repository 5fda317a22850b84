package clusterdir

import (
	"path/filepath"
	"reflect"
	"testing"

	"github.com/holdfast-db/holdfast/internal/testutil/released"
)

// releasedAccess sets every field. dir is the cluster's directory.
func releasedAccess(dir string) Access {
	return Access{
		SSHUser:   "admin",
		SSHConfig: filepath.Join(dir, "ssh_config"),
		Targets:   map[string]string{"a": "root@192.0.2.1", "b": "ssh://192.0.2.2:2222"},
		Proxies:   []Proxy{{Target: "192.0.2.10"}, {Target: "deploy@192.0.2.11", Containers: true}},
	}
}

// TestRecordAccess takes the steps that leave a release's files: see released.Record.
func TestRecordAccess(t *testing.T) {
	dir := t.TempDir()
	if err := releasedAccess(dir).Save(dir); err != nil {
		t.Fatal(err)
	}
	released.RecordDir(t, "cluster-directory", dir, func(string) bool { return true })
}

func TestReleasedAccess(t *testing.T) {
	released.EachWith(t, "cluster-directory", func(t *testing.T, r released.Release) {
		released.Decode[savedAccess](t, r.Read(t, "cluster-directory/hosts.json"))
		dir := r.Copy(t, "cluster-directory")
		got, err := LoadAccess(dir)
		if want := releasedAccess(dir); err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("hosts.json has %+v, %v, want %+v", got, err, want)
		}
	})
}
