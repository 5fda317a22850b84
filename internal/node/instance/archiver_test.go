package instance

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/cluster"
)

func TestQuorumLSN(t *testing.T) {
	b, c := cluster.Member{Node: "b", Incarnation: 1<<52 | 1}, cluster.Member{Node: "c", Incarnation: 1<<52 | 2}
	ssn := func(k int, names ...cluster.Member) string { return ssnText("x", cluster.SSN{K: k, Names: names}) }
	at := func(m cluster.Member, flush int64) walsender {
		return walsender{name: MemberName("x", m), memberRole: true, streaming: true, flush: flush}
	}
	otherRole, diverged := at(b, 90), at(b, 90)
	otherRole.memberRole, diverged.diverged = false, true
	both, state := []walsender{at(b, 80), at(c, 50)}, cluster.ClusterState{S: []cluster.Member{b, c}, K: 1}
	for name, x := range map[string]struct {
		state   cluster.ClusterState
		ssn     string
		senders []walsender
		want    cluster.LSN
	}{
		"one of two":            {state, ssn(1, b, c), both, 80},
		"k is being raised":     {state, ssn(2, b, c), both, 50},
		"b is being removed":    {state, ssn(1, c), both, 50},
		"no standby":            {state, ssn(1, b, c), nil, 0},
		"overridden SSN":        {state, "", both, 0},
		"asynchronous":          {cluster.ClusterState{}, "", both, 100},
		"commits are blocked":   {cluster.ClusterState{}, ssn(1), both, 0},
		"one name twice":        {state, ssn(2, b, c), []walsender{at(b, 80), at(b, 70)}, 0},
		"streams that misstate": {state, ssn(1, b, c), []walsender{otherRole, diverged, at(c, 50)}, 50},
	} {
		if got := quorumLSN("x", x.state, x.ssn, 100, x.senders); got != x.want {
			t.Errorf("%s: got %d, want %d", name, got, x.want)
		}
	}
}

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
