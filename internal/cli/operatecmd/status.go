//go:build linux

package operatecmd

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/url"
	"time"

	"github.com/spf13/cobra"

	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/cli/localnode"
	"github.com/holdfast-db/holdfast/internal/cli/statustext"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/statuspage"
	"github.com/holdfast-db/holdfast/internal/sys/atomicfile"
)

func runStatusWeb(ctx context.Context, env command.Env, f *localnode.Agent, address string, asJSON bool) error {
	if _, err := f.Socket(env); err != nil {
		return err
	}
	status := func(ctx context.Context) (api.Status, error) { return f.Status(ctx, env) }
	page, err := statuspage.ServeOrDefault(ctx, address, statuspage.Source{Status: status, History: f.History(env), Indexes: f.Indexes(env)})
	if err != nil {
		return fmt.Errorf("--listen %s: %w", address, err)
	}
	if err := command.PrintJSONOrText(env.Stdout, asJSON, map[string]string{"url": page}, page+"\n"); err != nil {
		return err
	}
	fmt.Fprintln(env.Stderr, "Anybody with this address can read the page. Ctrl-C stops it.")
	if u, err := url.Parse(page); err == nil && env.Getenv(command.ForwardedEnv) == "" {
		fmt.Fprintf(env.Stderr, "From another machine, first run `ssh -L %[1]s:%[2]s HOST` or `kubectl port-forward POD %[1]s`.\n", u.Port(), u.Host)
	}
	<-ctx.Done()
	return nil
}

func writeStatusHTML(ctx context.Context, env command.Env, f *localnode.Agent, file string) error {
	s, err := f.Status(ctx, env)
	if err != nil {
		return err
	}
	src := statuspage.Source{History: f.History(env), Indexes: f.Indexes(env)}
	write := func(w io.Writer) error { return statuspage.Write(ctx, w, s, src, time.Now()) }
	if file == "-" {
		return write(env.Stdout)
	}
	if err := atomicfile.WriteFunc(file, 0o644, write); err != nil {
		return fmt.Errorf("--html: %w", err)
	}
	fmt.Fprintf(env.Stderr, "Wrote %s.\n", file)
	return nil
}

func newStatusCmd(env command.Env) *cobra.Command {
	var f localnode.Agent
	var asJSON, watch, verbose, web bool
	var html, listen string
	cmd := &cobra.Command{
		Use:   "status",
		Short: "Show cluster members, replication lag and alarms",
		Long: "Show each member's role, state, timeline (TL) and lag, then alarms and recent primary changes.\n\n" +
			"FLUSH LAG is WAL that a standby does not have on disk yet; REPLAY LAG is WAL it has not applied.\n" +
			"--verbose adds each member's LSN, whether it can be promoted without data loss, its Raft role and version.\n\n" +
			"--web serves a read-only page that updates itself, and prints its address. It listens on loopback only.",
		Example: "  holdfast status\n  holdfast status --watch\n  holdfast status --web\n  holdfast status --json | jq .primary",
		RunE: func(cmd *cobra.Command, _ []string) error {
			switch {
			case web:
				return runStatusWeb(cmd.Context(), env, &f, listen, asJSON)
			case listen != "":
				return errors.New("--listen is the address of the page: add --web")
			case html != "":
				return writeStatusHTML(cmd.Context(), env, &f, html)
			}
			for {
				s, err := f.Status(cmd.Context(), env)
				switch {
				case cmd.Context().Err() != nil && watch:
					return nil
				case err != nil && !watch:
					return err
				case err != nil: // the agent may be about to come back
					fmt.Fprintln(env.Stderr, err)
				default:
					if err := showStatus(env, s, asJSON, watch, verbose); err != nil || !watch {
						return err
					}
				}
				select {
				case <-cmd.Context().Done():
					return nil
				case <-time.After(time.Second):
				}
			}
		},
	}
	f.Register(cmd)
	cmd.Flags().BoolVar(&asJSON, "json", false, "print JSON")
	cmd.Flags().BoolVar(&watch, "watch", false, "refresh every second until interrupted")
	cmd.Flags().BoolVarP(&verbose, "verbose", "v", false, "show more columns and up to ten primary changes")
	cmd.Flags().BoolVar(&web, "web", false, "serve a status page until interrupted")
	cmd.Flags().StringVar(&listen, "listen", "", "loopback `address` for --web (default "+statuspage.DefaultAddress+", or a free port)")
	cmd.Flags().StringVar(&html, "html", "", "write the status page to this `file` once; - is standard output")
	cmd.MarkFlagsMutuallyExclusive("web", "html", "watch")
	cmd.MarkFlagsMutuallyExclusive("html", "json")
	return cmd
}

func showStatus(env command.Env, s api.Status, asJSON, again, verbose bool) error {
	if asJSON {
		enc := json.NewEncoder(env.Stdout)
		if !again {
			enc.SetIndent("", "  ")
		}
		return enc.Encode(s)
	}
	if again && command.IsTerminal(env.Stdout) {
		fmt.Fprint(env.Stdout, "\x1b[H\x1b[2J")
	}
	_, err := fmt.Fprint(env.Stdout, statustext.Render(s, time.Now(), verbose))
	return err
}
