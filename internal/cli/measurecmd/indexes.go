package measurecmd

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/measure/diagnose"
	"github.com/holdfast-db/holdfast/internal/measure/indexes"
	"github.com/holdfast-db/holdfast/internal/postgres/pgsession"
)

func newIndexesCmd(env command.Env) *cobra.Command {
	var (
		config string
		limit  int
		asJSON bool
	)
	cmd := &cobra.Command{
		Use:   "indexes [DSN]",
		Short: "Find missing, unused, redundant and invalid indexes",
		Long: `Check the indexes of every database in this host's cluster. Each finding has its evidence, its size
and the statements to run. The command runs none of them. It advises the drop of an unused index
only after 35 days without a scan on any member.

With a DSN, or with PGHOST or PGSERVICE, check a server that is no member, with what that server
knows. Use a role that has pg_monitor, may read the tables, and is no superuser.`,
		Example: "  holdfast indexes\n  holdfast indexes \"host=db1 user=monitor dbname=app\"",
		Args:    command.WantArgs(0, 1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if limit < 1 {
				return fmt.Errorf("--limit %d: give 1 or more", limit)
			}
			if len(args) > 0 && (config != "" || env.Getenv(command.ForwardedEnv) != "") {
				return errors.New("give either a DSN, or --config or --cluster")
			}
			ask := clusterIndexes(env, config)
			if len(args) > 0 || config == "" && command.NamesServer(env) {
				ask = foreignIndexes(env, strings.Join(args, ""))
			}
			r, err := ask(cmd.Context())
			if err != nil {
				return err
			}
			return command.PrintJSONOrText(env.Stdout, asJSON, r, r.Text(limit))
		},
	}
	cmd.Flags().StringVar(&config, "config", "", "path to node.yaml (default: $HOLDFAST_CONFIG, then the agent running on this host)")
	cmd.Flags().IntVar(&limit, "limit", 10, "print this many `findings` of each kind; --json has all")
	cmd.Flags().BoolVar(&asJSON, "json", false, "print JSON")
	return cmd
}

func foreignIndexes(env command.Env, dsn string) indexes.Asker {
	return func(ctx context.Context) (indexes.Report, error) {
		cfg, warnings, err := diagnose.ParseDSN(dsn, "holdfast indexes", env.Getenv)
		if err != nil {
			return indexes.Report{}, diagnoseError(err)
		}
		for _, text := range warnings {
			fmt.Fprintln(env.Stderr, "Warning:", text)
		}
		q := indexes.Request{Findings: true}
		survey, err := indexes.Foreign(cfg).Survey(ctx, q)
		const wrongPassword = "28P01"
		if ask := passwordPrompt(ctx, env); pgsession.SQLState(err) == wrongPassword && cfg.Password == "" && ask != nil {
			if cfg.Password, err = ask(cfg.User); err == nil {
				survey, err = indexes.Foreign(cfg).Survey(ctx, q)
			}
		}
		if err != nil {
			return indexes.Report{}, diagnoseError(err)
		}
		return indexes.Combine(time.Now(), survey), nil
	}
}
