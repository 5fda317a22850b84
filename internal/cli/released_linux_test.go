package cli

import (
	"reflect"
	"testing"

	"github.com/holdfast-db/holdfast/internal/cli/localnode"
	"github.com/holdfast-db/holdfast/internal/cli/setupcmd"
	"github.com/holdfast-db/holdfast/internal/testutil/released"
)

func TestReleasedAgentCommandFields(t *testing.T) {
	var s released.Schema
	s.Add("change", reflect.TypeFor[localnode.ChangeResult]())
	s.Add("config-set", reflect.TypeFor[setupcmd.SettingsResult]())
	released.Keeps(t, "fields/agent-commands.txt", s.Fields)
}
