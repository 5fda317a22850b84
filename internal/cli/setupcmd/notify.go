//go:build linux

package setupcmd

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"os"
	"slices"

	"github.com/spf13/cobra"

	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/cli/localnode"
	"github.com/holdfast-db/holdfast/internal/infra/notify"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/sqlite"
	"github.com/holdfast-db/holdfast/internal/sqlite/errkind"
)

func newNotifyCmd(env command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use:     "notify",
		Short:   "Test notifications",
		Example: "  holdfast notify test",
	}
	cmd.AddCommand(newNotifyTestCmd(env))
	return cmd
}

func newNotifyTestCmd(env command.Env) *cobra.Command {
	var f localnode.Agent
	var file, database string
	var asJSON bool
	cmd := &cobra.Command{
		Use:   "test",
		Short: "Send a test message from every member",
		Long: `Have every member's agent send a test message to each receiver in its notify section. The uptime
service is called only if the cluster is healthy. With --notify, this command sends the message
itself, and needs no agent. With --sqlite, the "holdfast sqlite" process of that database sends it.

Exit code 2 means that a delivery failed. Exit code 1 means that there was nothing to send.`,
		Example: "  holdfast notify test\n  holdfast notify test --notify notify.yaml\n  holdfast notify test --sqlite app.db",
		RunE: func(cmd *cobra.Command, _ []string) (err error) {
			var results []notify.Result
			switch {
			case file != "":
				results, err = testNotifyFile(cmd.Context(), file)
			case database != "":
				results, err = sqlite.SendTestNotification(cmd.Context(), database)
				if !errors.Is(err, errkind.ErrInvalid) {
					err = command.InfraError(err)
				}
			default:
				if s, err := f.Status(cmd.Context(), env); err == nil && len(s.PendingReload) > 0 {
					fmt.Fprintf(env.Stderr, "Warning: %s. This test uses the receivers in force.\n", s.ReloadAdvice())
				}
				err = f.Call(cmd.Context(), env, http.MethodPost, api.PathNotifyTest, struct{}{}, &results)
			}
			if err != nil {
				return err
			}
			return printNotifyResults(env, results, asJSON)
		},
	}
	f.Register(cmd)
	cmd.Flags().StringVar(&file, "notify", "", command.NotifyFileUsage)
	cmd.Flags().StringVar(&database, "sqlite", "", "`DB` of a running \"holdfast sqlite\" on this host")
	cmd.Flags().BoolVar(&asJSON, "json", false, "print JSON")
	cmd.MarkFlagsMutuallyExclusive("config", "notify", "sqlite")
	return cmd
}

func testNotifyFile(ctx context.Context, file string) ([]notify.Result, error) {
	settings, err := command.LoadNotify(file)
	if err != nil {
		return nil, err
	}
	host, _ := os.Hostname()
	return notify.New(notify.Options{Subject: "holdfast", Host: host, OnFailure: func(string) {}, Log: slog.New(slog.DiscardHandler),
		Observe: func(context.Context) notify.Observation {
			return notify.Observation{Unhealthy: "a call would report a healthy database"}
		}}, settings).Test(ctx), nil
}

func printNotifyResults(env command.Env, results []notify.Result, asJSON bool) error {
	rows := [][]string{{"FROM", "TO", "RESULT"}}
	for _, r := range results {
		outcome := "delivered"
		if r.Error != "" {
			outcome = "FAILED: " + r.Error
		} else if r.Skipped != "" {
			outcome = "not sent: " + r.Skipped
		}
		rows = append(rows, []string{r.Host, string(r.Channel), outcome})
	}
	if err := command.PrintJSONOrText(env.Stdout, asJSON, map[string][]notify.Result{"results": results}, command.Columns(rows)); err != nil {
		return err
	}
	if slices.ContainsFunc(results, func(r notify.Result) bool { return r.Error != "" }) {
		return command.InfraError(command.ErrSilent)
	}
	if !slices.ContainsFunc(results, func(r notify.Result) bool { return r.Skipped == "" }) {
		return errors.New("nothing was sent; see docs/notifications.md")
	}
	return nil
}
