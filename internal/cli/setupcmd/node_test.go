package setupcmd

import (
	"net"
	"os"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/cli/localnode"
	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/testutil/clitest"
)

// TestPortInUse: the place that is shown is this node's own entry.
func TestPortInUse(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close() //nolint:errcheck // a test's
	dir := t.TempDir()
	text := "cluster: orders\nnode: c\nstate: " + dir + "/state\nrun: " + dir + "/run\nidentity: " + dir + "/etc\nhttp:\n  listen: off\nmembers:\n" +
		"  - name: a\n    address: 10.0.0.1:7400\n    witness: true\n  - name: c\n    address: " + l.Addr().String() + "\n    witness: true\n"
	c, err := config.ParseNode("node.yaml", []byte(text))
	if err != nil {
		t.Fatal(err)
	}
	problems := checkPorts(t.Context(), c)
	if len(problems) != 1 || !strings.Contains(problems[0].Error(), "[13:14] members[1].address: "+l.Addr().String()+" is in use") {
		t.Errorf("%v", problems)
	}
}

// TestNoCertificate: what to do about one that is missing is said.
func TestNoCertificate(t *testing.T) {
	_, file := clitest.OneNode(t)
	c, err := localnode.LoadConfig(command.Env{}, file)
	if err != nil {
		t.Fatal(err)
	}
	_, err = nodeOptions(t.Context(), command.Env{}, c)
	if err == nil || !strings.Contains(err.Error(), "Copy the whole directory b") || !strings.Contains(err.Error(), c.Identity+string(os.PathSeparator)) {
		t.Errorf("%v", err)
	}
}
