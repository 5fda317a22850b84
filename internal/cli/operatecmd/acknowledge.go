//go:build linux

package operatecmd

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/cli/localnode"
	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/api"
)

func newAcknowledgeCmd(env command.Env) *cobra.Command {
	var f localnode.Agent
	names := alarm.Names(alarm.OfMembers(func(d alarm.Definition) bool { return d.Acknowledged }))
	kinds := strings.Join(names, ", ")
	cmd := &cobra.Command{
		Use:   "acknowledge ALARM [NODE]",
		Short: "End an alarm about lost data or configuration",
		Long: "End an alarm about lost commits, rows or configuration, on NODE or on every member that shows it.\nALARM is one of " + kinds + `.

The command prints the alarm's text one last time. It deletes no data and repairs nothing, so first
do what that text says. Exit code 2 means that a member may still have the alarm.`,
		Example: "  holdfast acknowledge commits-in-doubt\n  holdfast acknowledge rows-lost b",
		Args:    command.WantArgs(1, 2),
		ValidArgsFunction: func(cmd *cobra.Command, args []string, prefix string) ([]string, cobra.ShellCompDirective) {
			if len(args) == 0 {
				return names, cobra.ShellCompDirectiveNoFileComp
			}
			return localnode.CompleteNodes(env, &f)(cmd, args[1:], prefix)
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			if !slices.Contains(names, args[0]) {
				return fmt.Errorf("%q cannot be acknowledged: give one of %s. Other alarms end with their cause; see docs/cluster/troubleshooting.md", args[0], kinds)
			}
			return acknowledge(cmd.Context(), env, &f, alarm.Kind(args[0]), args[1:])
		},
	}
	f.Register(cmd)
	return cmd
}

func acknowledge(ctx context.Context, env command.Env, f *localnode.Agent, kind alarm.Kind, node []string) error {
	var target cluster.Command
	s, err := resolveTarget(ctx, env, f, &target, node)
	if err != nil {
		return err
	}
	var lines []string
	var failed error
	for _, m := range s.Members {
		selected := len(node) == 0 || m.Node == node[0]
		mayHaveIt := m.Alarms[kind] != "" || !m.Answers && m.Role != api.RoleWitness
		if !selected || !mayHaveIt {
			continue
		}
		var r api.MemberReply
		if err := f.Call(ctx, env, http.MethodPost, api.PathMember, api.MemberRequest{Node: cluster.NodeID(m.Node), Op: api.OpAcknowledge, Alarm: kind}, &r); err != nil {
			return err
		}
		if r.Error != "" {
			failed = errors.Join(failed, fmt.Errorf("%s: %s", m.Node, r.Error))
		} else if r.Acknowledged != "" {
			lines = append(lines, fmt.Sprintf("Acknowledged %s on %s. It said: %s", kind, m.Node, r.Acknowledged))
		}
	}
	if len(lines) > 0 {
		fmt.Fprintln(env.Stdout, strings.Join(lines, "\n"))
	} else if failed == nil {
		fmt.Fprintf(env.Stdout, "There is no alarm %s to acknowledge.\n", kind)
	}
	return command.InfraError(failed)
}
