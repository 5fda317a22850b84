//go:build !linux

package measurecmd

import (
	"context"
	"errors"

	"github.com/spf13/cobra"

	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/measure/indexes"
)

func newCheckClusterCmd(command.Env) *cobra.Command { return command.LinuxOnly("cluster") }

func newQueriesCmd(command.Env) *cobra.Command { return command.LinuxOnly("queries") }

func runPastDiagnose(*cobra.Command, command.Env, []string, diagnoseFlags) error {
	return errors.New("the history is kept by a cluster's members: add --cluster DIR")
}

func clusterIndexes(command.Env, string) indexes.Asker {
	return func(context.Context) (indexes.Report, error) {
		return indexes.Report{}, errors.New("give a server's DSN, or --cluster DIR")
	}
}
