package cli

import (
	"reflect"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/holdfast-db/holdfast/internal/lab"
	"github.com/holdfast-db/holdfast/internal/lab/disk/control"
	"github.com/holdfast-db/holdfast/internal/lab/result"
	"github.com/holdfast-db/holdfast/internal/measure"
	"github.com/holdfast-db/holdfast/internal/measure/diagnose"
	"github.com/holdfast-db/holdfast/internal/testutil/released"
)

// Hidden commands count too: a running Postgres or an older agent calls them.
func TestReleasedFlags(t *testing.T) {
	var lines []string
	var walk func(*cobra.Command)
	walk = func(c *cobra.Command) {
		lines = append(lines, c.CommandPath())
		add := func(f *pflag.Flag) {
			lines = append(lines, c.CommandPath()+" --"+f.Name+" "+f.Value.Type())
			if f.Shorthand != "" {
				lines = append(lines, c.CommandPath()+" -"+f.Shorthand+" "+f.Name)
			}
		}
		c.LocalFlags().VisitAll(add)
		c.InheritedFlags().VisitAll(add)
		for _, sub := range c.Commands() {
			walk(sub)
		}
	}
	walk(newRoot(Env{Getenv: func(string) string { return "" }}))
	released.Keeps(t, "flags.txt", lines)
}

func TestReleasedFields(t *testing.T) {
	var s released.Schema
	s.Add("run", reflect.TypeFor[result.Run]())
	s.Add("compare", reflect.TypeFor[lab.Compared]())
	s.Add("measure", reflect.TypeFor[measure.Report]())
	s.Add("diagnose", reflect.TypeFor[diagnose.Diagnosis]())
	s.Add("simdisk", reflect.TypeFor[control.Reply]())
	released.Keeps(t, "fields/commands.txt", s.Fields)
}
