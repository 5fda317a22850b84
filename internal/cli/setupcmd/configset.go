//go:build linux

package setupcmd

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/cli/localnode"
	"github.com/holdfast-db/holdfast/internal/cli/statustext"
	"github.com/holdfast-db/holdfast/internal/cluster/pgsettings"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/provision/clustergen"
)

func newConfigSetCmd(env command.Env) *cobra.Command {
	var first bool
	var memory string
	cmd := &cobra.Command{
		Use:   "set [NAME=VALUE …] [--hba RULE]",
		Short: "Set Postgres settings or add pg_hba rules on all members",
		Long: "Postgres validates the change on every reachable member; if one objects, nothing changes. Then all\n" +
			"members reload. Those that are down or join later apply it when they connect.\n\n" +
			"Cluster-wide settings override node.yaml and postgresql.conf, but not ALTER SYSTEM.\n" +
			"Cluster-wide rules come before those in node.yaml.",
		Example: "  holdfast config set work_mem=16MB max_connections=300\n  holdfast config set --memory 32GB\n  holdfast config set --hba 'hostssl app app 10.1.0.0/16 scram-sha-256'",
	}
	cmd.Flags().BoolVar(&first, "first", false, "put the rules before the existing ones; the first match wins")
	cmd.Flags().StringVar(&memory, "memory", "", "size the memory settings for hosts with this much `RAM`, such as 32GB")
	return withSettingsChange(env, cmd, func(args, rules []string) (pgsettings.Change, error) {
		args, err := withMemorySettings(args, memory)
		if err != nil {
			return pgsettings.Change{}, err
		}
		return pgsettings.ParseSet(args, rules, first)
	})
}

// withMemorySettings adds the settings for that much RAM which args do not name.
func withMemorySettings(args []string, ram string) ([]string, error) {
	if ram == "" {
		return args, nil
	}
	sized, err := clustergen.MemorySettings(ram)
	if err != nil {
		return nil, fmt.Errorf("--memory: %w", err)
	}
	for _, name := range slices.Sorted(maps.Keys(sized)) {
		if !slices.ContainsFunc(args, func(arg string) bool { return strings.HasPrefix(strings.ToLower(arg), name+"=") }) {
			args = append(args, name+"="+sized[name])
		}
	}
	return args, nil
}

func newConfigUnsetCmd(env command.Env) *cobra.Command {
	return withSettingsChange(env, &cobra.Command{
		Use:     "unset [NAME …] [--hba RULE]",
		Short:   "Remove cluster-wide Postgres settings or pg_hba rules",
		Long:    "Remove what `holdfast config set` added. Each member returns to the value in its node.yaml or postgresql.conf, or to the default.",
		Example: "  holdfast config unset work_mem\n  holdfast config unset --hba 'hostssl app app 10.1.0.0/16 scram-sha-256'",
	}, pgsettings.ParseUnset)
}

// SettingsResult is what `config set` and `config unset` print with --json.
type SettingsResult struct {
	Changed bool `json:"changed"` // or would be, with DryRun
	DryRun  bool `json:"dry_run"`
	api.SettingsList
}

func withSettingsChange(env command.Env, cmd *cobra.Command, parse func(args, rules []string) (pgsettings.Change, error)) *cobra.Command {
	var f localnode.Agent
	var q api.SettingsRequest
	var rules []string
	f.Register(cmd)
	cmd.Flags().StringArrayVar(&rules, "hba", nil, "a line of pg_hba.conf; repeatable")
	cmd.Flags().BoolVar(&q.DryRun, "dry-run", false, "validate the change without applying it")
	asJSON := cmd.Flags().Bool("json", false, "print JSON, including passwords in rules")
	cmd.Args = cobra.ArbitraryArgs
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		change, err := parse(args, rules)
		if err != nil {
			return err
		}
		q.Change = &change
		r, err := requestSettings(cmd.Context(), env, &f, q)
		if err != nil {
			return err
		}
		result := SettingsResult{Changed: r.Changed, DryRun: q.DryRun, SettingsList: r.SettingsList}
		return command.PrintJSONOrText(env.Stdout, *asJSON, result, renderSettingsChange(q, r)+statustext.MemberSettingsNotes(r.Members))
	}
	return cmd
}

func newConfigListCmd(env command.Env) *cobra.Command {
	var f localnode.Agent
	var asJSON bool
	cmd := &cobra.Command{
		Use:     "list",
		Short:   "List the Postgres settings and pg_hba rules of all members",
		Long:    "List what ALTER SYSTEM, `holdfast config set`, node.yaml and postgresql.conf configure, in order of precedence.\nSettings that came with a restored or adopted database are in postgresql.conf.",
		Example: "  holdfast config list\n  holdfast config list --json | jq .settings",
		RunE: func(cmd *cobra.Command, _ []string) error {
			r, err := requestSettings(cmd.Context(), env, &f, api.SettingsRequest{})
			if err != nil {
				return err
			}
			if asJSON {
				return command.PrintJSON(env.Stdout, r.SettingsList)
			}
			_, err = fmt.Fprint(env.Stdout, statustext.Settings(r.SettingsList))
			return err
		},
	}
	f.Register(cmd)
	cmd.Flags().BoolVar(&asJSON, "json", false, "print JSON, including passwords in rules")
	return cmd
}

func requestSettings(ctx context.Context, env command.Env, f *localnode.Agent, q api.SettingsRequest) (api.SettingsReply, error) {
	client, err := f.Client(env)
	if err != nil {
		return api.SettingsReply{}, err
	}
	r, err := client.Settings(ctx, q)
	return r, localnode.WithExitCode(err)
}

func renderSettingsChange(q api.SettingsRequest, r api.SettingsReply) string {
	if !r.Changed {
		return "Already set; nothing changed.\n"
	}
	text := "Changed cluster-wide:\n"
	if q.DryRun {
		text = "Valid, but not applied (--dry-run):\n"
	}
	value := func(settings map[string]string, name string) string {
		if v, ok := settings[name]; ok {
			return cmp.Or(v, "''")
		}
		return "(unset)"
	}
	for _, name := range append(slices.Sorted(maps.Keys(q.Change.Set)), q.Change.Unset...) {
		text += fmt.Sprintf("  %s: %s -> %s\n", name, value(r.Previous, name), value(r.Settings, name))
	}
	for _, rule := range q.Change.AddHBA {
		text += "  + " + pgsettings.Redact(rule) + "\n"
	}
	for _, rule := range q.Change.RemoveHBA {
		text += "  - " + pgsettings.Redact(rule) + "\n"
	}
	if n := slices.IndexFunc(r.HBA, func(rule string) bool { return slices.Contains(q.Change.AddHBA, rule) }); n > 0 {
		text += "The first match wins, and these rules come before. To go ahead of them, repeat the command with --first:\n"
		for _, rule := range r.HBA[:n] {
			text += "    " + pgsettings.Redact(rule) + "\n"
		}
	}
	return text
}
