package setupcmd

import (
	"os"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/cli/localnode"
	"github.com/holdfast-db/holdfast/internal/testutil/clitest"
)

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
