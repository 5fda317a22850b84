//go:build linux

package operatecmd

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/cli/localnode"
	"github.com/holdfast-db/holdfast/internal/cli/statustext"
	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/instance/shrink"
	"github.com/holdfast-db/holdfast/internal/text/units"
)

func newDiskCmd(env command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use:     "disk",
		Short:   "Free space on a nearly full disk",
		Example: "  holdfast disk shrink app events\n  holdfast disk release-wal",
	}
	cmd.AddCommand(newDiskShrinkCmd(env), localnode.WithStatusJSON(env, newDiskReleaseCmd))
	return cmd
}

func newDiskShrinkCmd(env command.Env) *cobra.Command {
	var f localnode.Agent
	var asJSON bool
	cmd := &cobra.Command{
		Use:   "shrink DATABASE TABLE",
		Short: "Return the space of a table's deleted rows to the disk",
		Long: `Move the table's rows to its front, and cut off the end. Unlike VACUUM FULL, this needs no room for a
copy, and the table stays in use. No value changes and no trigger fires, but subscribers of the table
receive each move as an update.

Run it on the primary, as root or as Postgres's user. You can interrupt it and run it again.`,
		Example: "  holdfast disk shrink app events\n  holdfast disk shrink app 'audit.\"Log\"'",
		Args:    command.WantArgs(2, 2),
		RunE: func(cmd *cobra.Command, args []string) error {
			socket, err := primarySocket(cmd.Context(), env, &f)
			if err != nil {
				return err
			}
			shown := command.NewProgress(env.Stderr)
			stop := shown.KeepAlive(15 * time.Second)
			shown.Live("connecting")
			results, err := shrink.Table(cmd.Context(), socket, args[0], args[1], shown.Live)
			stop()
			shown.Done()
			if errors.Is(err, shrink.ErrUnsuitable) {
				return err
			} else if err != nil {
				return command.InfraError(err)
			}
			return command.PrintJSONOrText(env.Stdout, asJSON, results, shrunkText(results))
		},
	}
	f.Register(cmd)
	cmd.Flags().BoolVar(&asJSON, "json", false, "print JSON")
	return cmd
}

// primarySocket returns the socket of this host's Postgres, if that is the primary.
func primarySocket(ctx context.Context, env command.Env, f *localnode.Agent) (string, error) {
	s, err := f.Status(ctx, env)
	if err != nil {
		return "", err
	}
	i := slices.IndexFunc(s.Members, func(m api.Member) bool { return m.Node == s.Primary })
	if i < 0 {
		return "", command.InfraError(errors.New("the cluster has no primary: run `holdfast status`"))
	}
	if s.Primary != s.Asked {
		return "", fmt.Errorf("this is %s: run the command on the primary, %s", s.Asked, s.Primary)
	}
	admin, err := f.Socket(env)
	_, port, _ := net.SplitHostPort(s.Members[i].Postgres)
	return filepath.Join(filepath.Dir(admin), ".s.PGSQL."+port), err
}

func shrunkText(results []shrink.Result) string {
	var b strings.Builder
	for _, r := range results {
		fmt.Fprintf(&b, "%s went from %s to %s.", r.Table, units.Bytes(r.Before), units.Bytes(r.After))
		if r.Indexes > max(r.After, 16<<20) {
			fmt.Fprintf(&b, " Its indexes take %s: once there is room for new ones, run REINDEX TABLE CONCURRENTLY %s.", units.Bytes(r.Indexes), r.Table)
		}
		b.WriteString("\n")
	}
	return b.String()
}

func newDiskReleaseCmd(env command.Env) *cobra.Command {
	var f localnode.Agent
	var yes bool
	cmd := &cobra.Command{
		Use:   "release-wal",
		Short: "Give up the WAL that waits for a failing archive",
		Long: `Let every member remove the WAL that is not archived yet. No commit is lost, but the archive gets a gap:
you cannot restore past it until the archive works again and has a new base backup.

Repair the archive instead if you can.`,
		Example: "  holdfast disk release-wal --yes",
		RunE:    func(cmd *cobra.Command, _ []string) error { return releaseWAL(cmd.Context(), env, &f, yes) },
	}
	f.Register(cmd)
	cmd.Flags().BoolVar(&yes, "yes", false, "do not ask for confirmation")
	return cmd
}

func releaseWAL(ctx context.Context, env command.Env, f *localnode.Agent, yes bool) error {
	s, err := f.Status(ctx, env)
	if err != nil {
		return err
	}
	if s.PrimaryAlarm(alarm.ArchiveFailing)+s.PrimaryAlarm(alarm.ArchiveCommandFailing)+s.PrimaryAlarm(alarm.ArchiveDiverged) == "" {
		return command.WithCode(command.ExitRefused, errors.New("nothing was released: no alarm says that the archive fails, and a working archive frees that WAL by itself"))
	}
	if err := command.Confirm(env, yes, "This gives up the WAL that is not archived. No later time can be restored until the archive has a new base backup."); err != nil {
		return err
	}
	var released []string
	var failed error
	for _, m := range statustext.DataMembers(s) {
		var r api.MemberReply
		if err := f.Call(ctx, env, http.MethodPost, api.PathMember, api.MemberRequest{Node: cluster.NodeID(m.Node), Op: api.OpReleaseWAL}, &r); err != nil {
			return err
		}
		if r.Error != "" {
			failed = errors.Join(failed, fmt.Errorf("%s: %s", m.Node, r.Error))
		} else {
			released = append(released, units.Bytes(r.Released)+" on "+m.Node)
		}
	}
	if len(released) > 0 {
		fmt.Fprintf(env.Stdout, "Released unarchived WAL: %s.\n", strings.Join(released, ", "))
	}
	return command.InfraError(failed)
}
