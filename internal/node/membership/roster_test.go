package membership

import (
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/config"
)

func TestRosterOutlivesNodeYAML(t *testing.T) {
	c := &config.Node{State: filepath.Join(t.TempDir(), "state"), Members: []config.Member{{Name: "a"}}}
	r, err := Load(c)
	expect(t, "first load", err, "")
	grown, changes := cluster.Membership{Version: 1, Hosts: []cluster.Host{{Address: "a:1"}, {Address: "b:1"}}}, 0
	count := func(cluster.Membership) { changes++ }
	expect(t, "failed write", r.Adopt(grown, count), "no such file")
	expect(t, "mkdir", os.Mkdir(c.State, 0o700), "")
	expect(t, "older list", r.Adopt(cluster.Membership{}, count), "")
	if r, err = Load(c); err != nil || !reflect.DeepEqual(r.Current(), grown) || changes != 1 {
		t.Errorf("loaded %+v after %d changes: %v", r.Current(), changes, err)
	}
	expect(t, "damage", os.WriteFile(r.path, []byte("{"), 0o600), "")
	if r, err = Load(c); err == nil || len(r.Members()) != 1 {
		t.Errorf("a damaged file gave %+v, %v", r.Members(), err)
	}
}

// expect checks that err mentions problem, or is nil if that is empty.
func expect(t *testing.T, what string, err error, problem string) {
	t.Helper()
	if (err == nil) != (problem == "") || err != nil && !strings.Contains(err.Error(), problem) {
		t.Errorf("%s: got %v, want %q", what, err, problem)
	}
}
