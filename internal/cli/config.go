package cli

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"path/filepath"
	"strings"

	"github.com/goccy/go-yaml"
	"github.com/spf13/cobra"

	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/postgres"
)

func newConfigCmd(env Env) *cobra.Command {
	cmd := &cobra.Command{
		Use:     "config",
		Short:   "Change Postgres settings, or check and reload node.yaml",
		Example: "  holdfast config set work_mem=16MB\n  holdfast config check node.yaml\n  holdfast config show",
		Args:    cobra.NoArgs,
		RunE:    func(cmd *cobra.Command, _ []string) error { return cmd.Help() },
	}
	cmd.AddCommand(newConfigCheckCmd(env), newConfigShowCmd(env), newConfigReloadCmd(env), newConfigSetCmd(env), newConfigUnsetCmd(env), newConfigListCmd(env))
	return cmd
}

func newConfigCheckCmd(env Env) *cobra.Command {
	return &cobra.Command{
		Use:   "check FILE",
		Short: "Check a node.yaml for errors",
		Long: "Checks keys, values, pg_hba rules and settings that would risk data loss. If PostgreSQL is\n" +
			"installed, its postgres program checks postgres.settings; no server is started or contacted.\n" +
			"To check the host as well, run `holdfast node --check` on it.",
		Example: "  holdfast config check /etc/holdfast/orders/node.yaml",
		Args:    wantArgs(1, 1),
		RunE: func(cmd *cobra.Command, args []string) error {
			b, err := config.ReadFile(args[0])
			if err != nil {
				return fmt.Errorf("read the configuration: %w", err)
			}
			c, err := config.ParseNode(args[0], b)
			if err != nil {
				return err
			}
			if err := checkRules(c); errors.Is(err, errors.ErrUnsupported) {
				_, err = fmt.Fprintf(env.Stdout, "%s is only partly checked: node %s of cluster %s.\n"+
					"postgres.settings and postgres.hba were not checked. Run this command on Linux to check them.\n", args[0], c.Node, c.Cluster)
				return err
			} else if err != nil {
				return err
			}
			return reportSettings(cmd.Context(), env, args[0], c)
		},
	}
}

// reportSettings prints the result for a file that is valid apart from its
// PostgreSQL settings. The file is called good only if PostgreSQL accepts them.
func reportSettings(ctx context.Context, env Env, file string, c *config.Node) error {
	verdict, note := "is good", ""
	if len(c.Postgres.Settings) > 0 {
		var check postgres.SettingsCheck
		bin, err := postgres.BinDirFor(c.Postgres.Bin, c.Postgres.Data)
		if err == nil {
			check, err = postgres.CheckSettings(ctx, bin, c.Postgres.User, c.Postgres.Settings)
		}
		switch {
		case ctx.Err() != nil:
			return ctx.Err()
		case err != nil:
			verdict = "is only partly checked"
			note = fmt.Sprintf("postgres.settings were not checked: %v\nRun this command on the database host to check them.\n", err)
		case len(check.Rejected) > 0:
			var errs []error
			for _, r := range check.Rejected {
				errs = append(errs, c.At("postgres.settings."+r.Name, fmt.Errorf("PostgreSQL %s rejects it: %s", check.Version, r.Reason)))
			}
			return errors.Join(errs...)
		case len(check.Unchecked) > 0:
			verdict = "is only partly checked"
			note = fmt.Sprintf("Extension settings were not checked: %s. PostgreSQL %s accepts the rest.\n", strings.Join(check.Unchecked, ", "), check.Version)
		default:
			note = fmt.Sprintf("PostgreSQL %s accepts the settings.\n", check.Version)
		}
	}
	_, err := fmt.Fprintf(env.Stdout, "%s %s: node %s of cluster %s.\n%s", file, verdict, c.Node, c.Cluster, note)
	return err
}

func newConfigShowCmd(env Env) *cobra.Command {
	var file string
	var asJSON bool
	cmd := &cobra.Command{
		Use:     "show",
		Short:   "Print a node's configuration with its defaults filled in",
		Example: "  holdfast config show --config /etc/holdfast/orders/node.yaml",
		Args:    cobra.NoArgs,
		RunE: func(*cobra.Command, []string) error {
			if file == "" && env.Getenv("HOLDFAST_CONFIG") == "" {
				if found, _ := filepath.Glob("/etc/holdfast/*/node.yaml"); len(found) == 1 {
					file = found[0]
				}
			}
			c, err := loadNode(env, file)
			if err != nil {
				return err
			}
			b, err := yaml.Marshal(c)
			if err == nil && asJSON {
				if b, err = yaml.YAMLToJSON(b); err == nil {
					var v any
					if err = json.Unmarshal(b, &v); err == nil {
						enc := json.NewEncoder(env.Stdout)
						enc.SetIndent("", "  ")
						return enc.Encode(v)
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
	cmd.Flags().StringVar(&file, "config", "", "a node's configuration (default: $HOLDFAST_CONFIG, then the only one in /etc/holdfast)")
	cmd.Flags().BoolVar(&asJSON, "json", false, "print JSON")
	return cmd
}

func loadNode(env Env, file string) (*config.Node, error) {
	if file == "" {
		file = env.Getenv("HOLDFAST_CONFIG")
	}
	if file == "" {
		return nil, errors.New("no configuration given: use --config FILE or set HOLDFAST_CONFIG")
	}
	b, err := config.ReadFile(file)
	if err != nil {
		return nil, fmt.Errorf("read the configuration: %w", err)
	}
	if config.IsProxyFile(b) {
		return nil, fmt.Errorf("%s is a proxy's file: run this command on a member, with its node.yaml", file)
	}
	return config.ParseNode(file, b)
}
