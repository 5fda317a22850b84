package setupcmd

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os/exec"
	"slices"
	"strings"

	"github.com/goccy/go-yaml"
	"github.com/spf13/cobra"

	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/cli/localnode"
	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/postgres"
	"github.com/holdfast-db/holdfast/internal/postgres/hba"
)

func newConfigCmd(env command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use:     "config",
		Short:   "Change Postgres settings, or check and reload node.yaml",
		Example: "  holdfast config set work_mem=16MB\n  holdfast config check node.yaml\n  holdfast config show",
	}
	cmd.AddCommand(newConfigCheckCmd(env), newConfigShowCmd(env), newConfigReloadCmd(env), newConfigSetCmd(env), newConfigUnsetCmd(env), newConfigListCmd(env))
	return cmd
}

// ConfigCheck is the result for a file without errors.
type ConfigCheck struct {
	File     string   `json:"file"`
	Cluster  string   `json:"cluster"`
	Node     string   `json:"node"`
	Complete bool     `json:"complete"` // false if something could not be checked
	Notes    []string `json:"notes,omitempty"`
}

func newConfigCheckCmd(env command.Env) *cobra.Command {
	var file string
	var asJSON bool
	cmd := &cobra.Command{
		Use:   "check [FILE]",
		Short: "Check a node.yaml for errors",
		Long: "Check keys, values, pg_hba rules and settings that would risk data loss. If PostgreSQL is\n" +
			"installed, its postgres program checks postgres.settings; no server is started or contacted.\n" +
			"To check the host as well, run `holdfast node --check` on it.",
		Example: "  holdfast config check /etc/holdfast/orders/node.yaml",
		Args:    command.WantArgs(0, 1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(args) == 1 {
				if file != "" && file != args[0] {
					return errors.New("give either FILE or --config")
				}
				file = args[0]
			}
			file = localnode.ConfigFile(env, file)
			c, err := localnode.LoadConfig(env, file)
			if err != nil {
				return err
			}
			result := ConfigCheck{File: file, Cluster: c.Cluster, Node: c.Node}
			if err = checkRules(c); errors.Is(err, errors.ErrUnsupported) {
				result.Notes, err = []string{"postgres.settings and postgres.hba were not checked. Run this command on Linux to check them."}, nil
			} else if err == nil {
				result.Complete, result.Notes, err = checkSettings(cmd.Context(), c)
			}
			if err == nil {
				err = result.checkFiles(c)
			}
			if err != nil {
				return err
			}
			if slices.ContainsFunc(c.Postgres.HBA, hba.NeedsServer) {
				result.Complete = false
				result.Notes = append(result.Notes, "Option values and regular expressions in postgres.hba were not checked. Run `holdfast node --check` on the host to check them.")
			}
			verdict := "is only partly checked"
			if result.Complete {
				verdict = "is good"
			}
			lines := append([]string{fmt.Sprintf("%s %s: node %s of cluster %s.", file, verdict, c.Node, c.Cluster)}, result.Notes...)
			return command.PrintJSONOrText(env.Stdout, asJSON, result, strings.Join(lines, "\n")+"\n")
		},
	}
	cmd.Flags().StringVar(&file, "config", "", localnode.ConfigFileUsage)
	cmd.Flags().BoolVar(&asJSON, "json", false, "print JSON")
	return cmd
}

// checkFiles looks for the programs, the password file and the private key that c names.
func (r *ConfigCheck) checkFiles(c *config.Node) error {
	if hook := c.Hooks.OnRoleChange; len(hook) > 0 {
		if _, err := exec.LookPath(hook[0]); err != nil {
			r.Complete, r.Notes = false, append(r.Notes, fmt.Sprintf("hooks.on_role_change cannot run on this host: %v", err))
		}
	}
	if err := c.CheckNotifyFiles(); err != nil {
		return fmt.Errorf("%w\nIf the file is for another host or user, run this command there", err)
	}
	err := c.CheckAgeIdentity()
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, fs.ErrPermission) { // node.yaml may be for another host or user
		r.Complete, r.Notes = false, append(r.Notes, "archive.age_identity_file cannot be read here. If the member cannot read it either, it archives nothing.")
		return nil
	}
	return err
}

// checkSettings asks PostgreSQL about postgres.settings. complete says that it accepted all of them.
func checkSettings(ctx context.Context, c *config.Node) (complete bool, notes []string, err error) {
	if len(c.Postgres.Settings) == 0 {
		return true, nil, nil
	}
	var check postgres.SettingsCheck
	bin, err := localnode.BinDir(ctx, c)
	if err == nil {
		check, err = postgres.CheckSettings(ctx, bin, c.Postgres.User, c.Postgres.Settings)
	}
	switch {
	case ctx.Err() != nil:
		return false, nil, ctx.Err()
	case err != nil:
		return false, []string{fmt.Sprintf("postgres.settings were not checked: %v", err), "Run this command on the database host to check them."}, nil
	case len(check.Rejected) > 0:
		var errs []error
		for _, r := range check.Rejected {
			errs = append(errs, c.At("postgres.settings."+r.Name, fmt.Errorf("PostgreSQL %s rejects it: %s", check.Version, r.Reason)))
		}
		return false, nil, errors.Join(errs...)
	case len(check.Unchecked) > 0:
		return false, []string{fmt.Sprintf("Extension settings were not checked: %s. PostgreSQL %s accepts the rest.", strings.Join(check.Unchecked, ", "), check.Version)}, nil
	}
	return true, []string{fmt.Sprintf("PostgreSQL %s accepts the settings.", check.Version)}, nil
}

func newConfigShowCmd(env command.Env) *cobra.Command {
	var file string
	var asJSON bool
	cmd := &cobra.Command{
		Use:     "show",
		Short:   "Print a node's configuration with its defaults filled in",
		Example: "  holdfast config show --config /etc/holdfast/orders/node.yaml",
		RunE: func(*cobra.Command, []string) error {
			c, err := localnode.LoadConfig(env, localnode.ConfigFile(env, file))
			if err != nil {
				return err
			}
			c.Notify = c.Notify.Redacted()
			b, err := yaml.Marshal(c)
			if err == nil && asJSON {
				if b, err = yaml.YAMLToJSON(b); err == nil {
					var v any
					if err = json.Unmarshal(b, &v); err == nil {
						return command.PrintJSON(env.Stdout, v)
					}
				}
			}
			if err != nil {
				return fmt.Errorf("write the configuration: %w", err)
			}
			_, err = env.Stdout.Write(b)
			return err
		},
	}
	cmd.Flags().StringVar(&file, "config", "", localnode.ConfigFileUsage)
	cmd.Flags().BoolVar(&asJSON, "json", false, "print JSON")
	return cmd
}
