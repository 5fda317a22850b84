package cli

import (
	"reflect"
	"testing"

	"github.com/holdfast-db/holdfast/internal/testutil/released"
)

func TestReleasedAgentCommandFields(t *testing.T) {
	var s released.Schema
	s.Add("change", reflect.TypeFor[changeResult]())
	s.Add("config-set", reflect.TypeFor[settingsResult]())
	released.Keeps(t, "fields/agent-commands.txt", s.Fields)
}
