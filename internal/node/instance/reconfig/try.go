package reconfig

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/cluster/pgsettings"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgconf"
	"github.com/holdfast-db/holdfast/internal/node/instance/startcheck"
	"github.com/holdfast-db/holdfast/internal/sys/fileops"
)

// TrySettings returns this host's objections to next as the cluster-wide settings. It leaves
// the running server alone. An error means that the check could not be made.
func (sr *Manager) TrySettings(ctx context.Context, next cluster.Settings) (problems []string, err error) {
	for _, p := range append(pgconf.CheckSettings(next.Values, false), pgconf.CheckHBA(next.HBA)...) {
		p.Name = pgsettings.Redact(p.Name)
		problems = append(problems, p.String())
	}
	for _, name := range []string{"pre_auth_delay", "post_auth_delay", "transaction_read_only", "transaction_isolation"} {
		if _, ok := next.Values[name]; ok {
			problems = append(problems, name+": it would disrupt the agent's connections on every member. "+pgconf.FixRemove)
		}
	}
	if len(problems) > 0 {
		return problems, nil
	}
	return sr.tryStart(ctx, sr.config.NodeConfig().With(next))
}

// TryNodeConfig says why Postgres would not start with next from node.yaml, or returns nil.
func (sr *Manager) TryNodeConfig(ctx context.Context, next pgconf.Own) error {
	if all := pgconf.CheckSettings(next.Settings, sr.Reader); len(all) > 0 {
		return errors.New(all[0].String())
	}
	if all := pgconf.CheckHBA(next.HBA); len(all) > 0 { // a password can be anywhere in a malformed rule
		all[0].Name = fmt.Sprintf("rule %d", slices.Index(next.HBA, all[0].Name)+1)
		return errors.New(pgsettings.Redact(all[0].String()))
	}
	problems, err := sr.tryStart(ctx, next.With(sr.ClusterSettings()))
	if len(problems) > 0 {
		return errors.New(strings.Join(problems, "; "))
	}
	return err
}

// tryStart probes a start with own, and also logs in to an empty server if that can find more.
func (sr *Manager) tryStart(ctx context.Context, own pgconf.Own) (problems []string, err error) {
	rejected, err := startcheck.RejectedSettings(ctx, sr.Env, own.Settings)
	for _, r := range rejected {
		problems = append(problems, r.Reason)
	}
	if err != nil || len(problems) > 0 {
		return problems, err
	}
	if !fileops.Exists(pgconf.CommandLineSettings["ssl_key_file"](sr.Env)) { // no start since the host booted
		if err := sr.certs.WriteServerFiles(); err != nil {
			return nil, err
		}
	}
	probed := sr.data.HasUsableData()
	if probed {
		if err := startcheck.NewProbe(sr.Env, pgconf.NextStart(sr.Env, own), sr.postmaster.RunningPID()).Run(ctx); errors.Is(err, startcheck.ErrProbeFailed) {
			return nil, err
		} else if err != nil {
			return []string{err.Error()}, nil //nolint:nilerr // a rejected setting is the result
		}
		if !sr.needsTrial(ctx, own) {
			return nil, nil
		}
	}
	return startcheck.RunTrial(ctx, sr.Env, own, probed)
}

// needsTrial reports whether next changes more than numbers, booleans and enums that a reload
// applies. Parsing and a start probe validate those completely.
func (sr *Manager) needsTrial(ctx context.Context, next pgconf.Own) bool {
	now := sr.config.UserConfig()
	var changed []string
	for name := range pgsettings.Merge(now.Settings, next.Settings) {
		_, had := now.Settings[name]
		if !had || now.Settings[name] != next.Settings[name] {
			changed = append(changed, name)
		}
	}
	var simple int
	err := sr.sessions.WithNew(ctx, func(c *pgx.Conn) error {
		return c.QueryRow(ctx, `SELECT count(*) FROM pg_settings WHERE name = ANY($1)
			AND vartype <> 'string' AND context <> 'postmaster' AND name !~ '^ssl|[.]'`, changed).Scan(&simple)
	})
	return err != nil || simple < len(changed) || slices.ContainsFunc(next.HBA, func(rule string) bool { return !slices.Contains(now.HBA, rule) })
}
