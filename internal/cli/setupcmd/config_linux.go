package setupcmd

import (
	"fmt"
	"net/http"
	"strings"

	"github.com/spf13/cobra"

	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/cli/localnode"
	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgconf"
)

func newConfigReloadCmd(env command.Env) *cobra.Command {
	var f localnode.Agent
	var asJSON bool
	cmd := &cobra.Command{
		Use:   "reload",
		Short: "Apply changes in node.yaml without a restart",
		Long: "Make the agent on this host read its node.yaml again. Changes to postgres.settings, postgres.hba,\n" +
			"postgres.slot_cap, replay, archive, hooks, notify, page_check and certificates apply without closing\n" +
			"sessions. Changes that need a restart are listed. If the file has an error, nothing changes.",
		Example: "  holdfast config reload",
		RunE: func(cmd *cobra.Command, _ []string) error {
			var r api.Reload
			if err := f.Call(cmd.Context(), env, http.MethodPost, "/reload", nil, &r); err != nil {
				return err
			}
			if asJSON {
				return command.PrintJSON(env.Stdout, r)
			}
			fmt.Fprintln(env.Stdout, "Configuration reloaded.")
			if len(r.Postgres) > 0 {
				fmt.Fprintf(env.Stdout, "Pending a PostgreSQL restart: %s.\nRun `holdfast restart --rolling --pending`.\n", strings.Join(r.Postgres, ", "))
			}
			if len(r.Ignored) > 0 {
				fmt.Fprintf(env.Stdout, "Not applied: %s. After the bootstrap, change that with `holdfast cluster set`.\n", strings.Join(r.Ignored, ", "))
			}
			if len(r.Agent) > 0 {
				fmt.Fprintf(env.Stdout, "Pending an agent restart: %s.\n", strings.Join(r.Agent, ", "))
			}
			return nil
		},
	}
	f.Register(cmd)
	cmd.Flags().BoolVar(&asJSON, "json", false, "print JSON: what waits for a restart of postgres or of the agent")
	return cmd
}

// checkRules refuses settings and rules that would break the promise.
func checkRules(c *config.Node) error {
	self, _ := c.Self()
	for _, p := range pgconf.CheckSettings(c.Postgres.Settings, self.Reader) {
		return c.At("postgres.settings."+p.Name, fmt.Errorf("%s. %s", p.Why, p.Fix))
	}
	for i, rule := range c.Postgres.HBA {
		for _, p := range pgconf.CheckHBA([]string{rule}) {
			return c.At(fmt.Sprintf("postgres.hba[%d]", i), fmt.Errorf("%s: %s", p.Why, p.Fix))
		}
	}
	return nil
}
