package cli

import (
	"reflect"
	"strconv"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/holdfast-db/holdfast/internal/advise"
	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/archive/branch"
	"github.com/holdfast-db/holdfast/internal/archive/restore"
	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/cli/datacmd"
	"github.com/holdfast-db/holdfast/internal/cli/provecmd"
	"github.com/holdfast-db/holdfast/internal/cli/setupcmd"
	"github.com/holdfast-db/holdfast/internal/cli/sqlitecmd"
	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/lab"
	"github.com/holdfast-db/holdfast/internal/lab/disk/control"
	"github.com/holdfast-db/holdfast/internal/lab/result"
	"github.com/holdfast-db/holdfast/internal/measure"
	"github.com/holdfast-db/holdfast/internal/measure/audit"
	"github.com/holdfast-db/holdfast/internal/measure/diagnose"
	"github.com/holdfast-db/holdfast/internal/sqlite"
	"github.com/holdfast-db/holdfast/internal/sqlite/health"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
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
	walk(newRoot(command.Env{Getenv: func(string) string { return "" }}))
	var retired []string // 1.1 has ignored this flag, and its manual does not show it
	for _, name := range []string{"follow", "promote", "replicate", "restore", "run"} {
		retired = append(retired, "holdfast sqlite "+name+" --litestream string")
	}
	released.Keeps(t, "flags.txt", lines, retired...)
}

func TestReleasedConfigKeys(t *testing.T) {
	s := released.Schema{Tag: "yaml"}
	s.Add("node", reflect.TypeFor[config.Node]())
	s.Add("study", reflect.TypeFor[config.Study]())
	s.Add("prices", reflect.TypeFor[config.Prices]())
	s.Add("proxy", reflect.TypeFor[config.Proxy]())
	released.Keeps(t, "fields/config.txt", s.Fields)
}

func TestReleasedFields(t *testing.T) {
	var s released.Schema
	s.Add("run", reflect.TypeFor[result.Run]())
	s.Add("compare", reflect.TypeFor[lab.Compared]())
	s.Add("measure", reflect.TypeFor[measure.Report]())
	s.Add("diagnose", reflect.TypeFor[diagnose.Diagnosis]())
	s.Add("simdisk", reflect.TypeFor[control.Reply]())
	s.Add("measure-compare", reflect.TypeFor[measure.Comparison]())
	s.Add("measure-network", reflect.TypeFor[measure.NetworkReport]())
	s.Add("measure-sqlite", reflect.TypeFor[measure.SQLiteReport]())
	s.Add("check", reflect.TypeFor[audit.Report]())
	s.Add("advise", reflect.TypeFor[advise.Advice]())
	s.Add("lab-plan", reflect.TypeFor[provecmd.RunPreview]())
	s.Add("deploy", reflect.TypeFor[setupcmd.DeployReport]())
	s.Add("backup-list", reflect.TypeFor[datacmd.BackupListing]())
	s.Add("backup-create", reflect.TypeFor[datacmd.CreatedBackup]())
	s.Add("backup-copy", reflect.TypeFor[archive.CopyResult]())
	s.Add("backup-prune", reflect.TypeFor[archive.PrunePlan]())
	s.Add("backup-verify", reflect.TypeFor[archive.Verification]())
	s.Add("restore", reflect.TypeFor[restore.Result]())
	s.Add("branch", reflect.TypeFor[branch.Branch]())
	s.Add("sqlite-promote", reflect.TypeFor[sqlite.Promotion]())
	s.Add("sqlite-restore", reflect.TypeFor[sqlite.Restored]())
	s.Add("sqlite-unseal", reflect.TypeFor[sqlitecmd.UnsealResult]())
	s.Add("sqlite-status", reflect.TypeFor[replica.Status]())
	s.Add("sqlite-health", reflect.TypeFor[health.Health]())
	s.Add("measure-postgres", reflect.TypeFor[measure.PostgresReport]())
	s.Add("lab-list", reflect.TypeFor[provecmd.LabLists]())
	s.Add("simdisk-cut", reflect.TypeFor[provecmd.CutResult]())
	s.Add("cluster-init", reflect.TypeFor[setupcmd.Generated]())
	s.Add("cert-renew", reflect.TypeFor[setupcmd.Renewals]())
	s.Add("config-check", reflect.TypeFor[setupcmd.ConfigCheck]())
	released.Keeps(t, "fields/commands.txt", s.Fields)
}

func TestReleasedExitCodes(t *testing.T) {
	var lines []string
	for name, code := range map[string]int{
		"ok": command.ExitOK, "usage": command.ExitUsage, "infrastructure": command.ExitInfra, "broken": command.ExitBroken, "refused": command.ExitRefused, "interrupted": command.ExitInterrupted,
	} {
		lines = append(lines, name+" "+strconv.Itoa(code))
	}
	released.Keeps(t, "exit-codes.txt", lines)
}
