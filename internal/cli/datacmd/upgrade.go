//go:build linux

package datacmd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/holdfast-db/holdfast/internal/cli/archiveflags"
	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/cli/localnode"
	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/admin"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/backup"
	"github.com/holdfast-db/holdfast/internal/node/maintenance"
	"github.com/holdfast-db/holdfast/internal/text/units"
)

type upgradeCmd struct {
	maintenance.Upgrade
	env                       command.Env
	bin                       string
	primary                   string // when the command began
	check, yes, abort, asJSON bool
}

func newUpgradeCmd(env command.Env) *cobra.Command {
	var f localnode.Agent
	u := upgradeCmd{env: env}
	cmd := &cobra.Command{
		Use:   "upgrade --bin DIR",
		Short: "Upgrade the cluster to a later PostgreSQL major version",
		Long: "Check every member, rehearse pg_upgrade on a copy of the schema, take a backup, and run pg_upgrade\n" +
			"on the primary. The standbys link their own files, or else clone the result. Clients are rejected\n" +
			"until one of them is ready. Until then, a failure rolls the upgrade back.\n\n" +
			"The agents finish the upgrade if the command is interrupted. Run it again to see the outcome.\n" +
			"See docs/cluster/major-upgrade.md. For a minor version, use `holdfast restart --rolling`.",
		Example: "  holdfast upgrade --bin /usr/lib/postgresql/18/bin --check\n  holdfast upgrade --bin /usr/lib/postgresql/18/bin",
		RunE: func(cmd *cobra.Command, _ []string) (err error) {
			switch {
			case u.abort && u.check:
				return errors.New("use either --abort or --check")
			case !u.abort && !filepath.IsAbs(u.bin):
				return errors.New("name the new version's programs by an absolute path, as in --bin /usr/lib/postgresql/18/bin")
			}
			u.bin, u.Progress = filepath.Clean(u.bin), env.Stderr
			if u.Agent.Socket, err = f.Socket(env); err != nil {
				return err
			}
			err = u.run(cmd.Context())
			if _, coded := errors.AsType[*command.CodedError](err); coded || errors.Is(err, command.ErrUnconfirmed) || errors.Is(err, context.Canceled) {
				return err
			}
			return localnode.WithExitCode(err)
		},
	}
	f.Register(cmd)
	cmd.Flags().StringVar(&u.bin, "bin", "", "`directory` of the new version's programs, the same on every member")
	cmd.Flags().BoolVar(&u.check, "check", false, "only check and rehearse, and estimate the downtime")
	cmd.Flags().BoolVar(&u.abort, "abort", false, "roll back an upgrade that has not admitted clients yet")
	cmd.Flags().BoolVar(&u.yes, "yes", false, "do not ask for confirmation")
	cmd.Flags().BoolVar(&u.asJSON, "json", false, "print JSON")
	return cmd
}

func (u upgradeCmd) run(ctx context.Context) error {
	s, err := u.Agent.Status(ctx)
	if err != nil {
		return err
	}
	u.primary = s.Primary
	if u.abort {
		return u.rollBack(ctx)
	}
	if last := s.Upgrade; !u.check && last != nil && last.Bin == u.bin && last.Phase != cluster.UpgradeRolledBack {
		return u.follow(ctx, last.Since, nil)
	} else if last != nil && last.Phase == cluster.UpgradeRolledBack {
		fmt.Fprintf(u.env.Stderr, "The last upgrade was rolled back: %s.\n", last.Reason)
	}
	return u.checkAndStart(ctx)
}

// checkAndStart rehearses for the question, if there is one, and again just before writes stop.
func (u upgradeCmd) checkAndStart(ctx context.Context) error {
	const rehearsing = "  checking every member, and rehearsing on a copy of the schema"
	unattended := u.yes && !u.check
	if unattended {
		fmt.Fprintln(u.env.Stderr, "  checking every member")
	} else {
		fmt.Fprintln(u.env.Stderr, rehearsing)
	}
	r, err := u.Ask(ctx, api.UpgradeRequest{Op: api.UpgradeCheck, Bin: u.bin, NoRehearsal: unattended})
	if err != nil {
		return err
	}
	if u.check || !r.Passed() {
		return u.report(r)
	}
	if !unattended {
		err = u.confirm(r)
	}
	if err == nil && r.Archive != "" {
		err = u.backUp(ctx)
	}
	if err != nil {
		return err
	}
	fmt.Fprintln(u.env.Stderr, rehearsing)
	if r, err = u.Ask(ctx, api.UpgradeRequest{Op: api.UpgradeStart, Bin: u.bin}); err != nil {
		return err
	} else if !r.Passed() {
		return u.report(r)
	}
	if unattended {
		_ = u.confirm(r) // only prints
	}
	u.primary = r.Members[0].Node
	return u.follow(ctx, r.Since, r.Members[0].Warnings)
}

func (u upgradeCmd) confirm(r api.UpgradeReply) error {
	env := u.env
	if u.asJSON {
		env.Stdout = env.Stderr
	}
	printUpgradeCheck(env.Stdout, r)
	text := "Once the new version admits clients, there is no way back but a backup."
	if r.Archive == "" {
		text += "\nThe cluster has no archive, so no backup is taken."
	}
	return command.Confirm(env, u.yes, text)
}

func (u upgradeCmd) backUp(ctx context.Context) error {
	fmt.Fprintln(u.env.Stderr, "  taking a backup")
	progress, done := archiveflags.Progress(u.env)
	defer done()
	_, err := backup.Create(ctx, func(q backup.Request) (out backup.Response, err error) {
		err = u.Agent.Call(ctx, http.MethodPost, backup.Path, q, &out)
		return out, err
	}, progress)
	if err != nil && ctx.Err() == nil {
		return &admin.RefusedError{Reason: "the upgrade did not begin: " + err.Error()}
	}
	return err
}

// report prints the result of a check.
func (u upgradeCmd) report(r api.UpgradeReply) error {
	type result struct {
		OK bool `json:"ok"`
		api.UpgradeReply
	}
	if err := command.PrintResult(u.env, u.asJSON, result{r.Passed(), r}, func(w io.Writer, _ result) { printUpgradeCheck(w, r) }); err != nil || r.Passed() {
		return err
	}
	return command.WithCode(command.ExitRefused, errors.New("nothing was changed: fix the obstacles, and run the command again"))
}

func printUpgradeCheck(w io.Writer, r api.UpgradeReply) {
	var problems, names []string
	where := map[string][]string{}
	for _, m := range r.Members {
		names = append(names, m.Node)
		for _, p := range m.Problems {
			where[p] = append(where[p], m.Node)
			if !slices.Contains(problems, p) {
				problems = append(problems, p)
			}
		}
	}
	if primary := r.Members[0]; r.Passed() {
		fmt.Fprintf(w, "Ready to upgrade from PostgreSQL %d to %d: checked %s.\n", primary.From, primary.To, strings.Join(names, ", "))
	} else {
		fmt.Fprintln(w, "The cluster cannot be upgraded:")
	}
	for _, p := range problems {
		fmt.Fprintf(w, "  - on %s: %s\n", strings.Join(where[p], ", "), p)
	}
	for _, p := range r.Problems {
		fmt.Fprintf(w, "  - %s\n", p)
	}
	if d := r.Downtime; d != nil && r.Members[0].Rehearsed != nil {
		fmt.Fprintln(w, downtimeText(*d, r.Members[0]))
	}
	notes := r.Members[0].Warnings
	if rehearsed := r.Members[0].Rehearsed; rehearsed != nil {
		notes = slices.Concat(rehearsed.Notes, notes)
	}
	for _, text := range notes {
		fmt.Fprintf(w, "Note: %s.\n", text)
	}
	if tables := r.Members[0].Unlogged; len(tables) > 0 {
		fmt.Fprintf(w, "Note: a rollback that promotes a standby or follows a crash empties these unlogged tables, and no backup has their rows: %s. "+
			"To keep them in any case, first run ALTER TABLE ... SET LOGGED.\n", admin.ListTables(tables))
	}
	if r.Passed() && r.Archive != "" {
		fmt.Fprintf(w, "Note: the new version archives to %s. Give that prefix the same bucket rules.\n", r.Archive)
	}
}

func downtimeText(d api.Downtime, primary api.UpgradeMember) string {
	span := func(seconds int64) string {
		if seconds >= 120 {
			return fmt.Sprintf("%d min", (seconds+30)/60)
		}
		return fmt.Sprintf("%d s", seconds)
	}
	text := fmt.Sprintf("Writes will stop for about %s. In a rehearsal, pg_upgrade took %s.", span(d.Total), span(d.PgUpgrade))
	if d.Reindex > 0 {
		text += fmt.Sprintf(" Rebuilding indexes takes about %s.", span(d.Reindex))
	}
	if d.Link > 0 {
		text += fmt.Sprintf(" Linking a standby takes about %s.\nIf it has to clone %s instead, that adds about %s, assuming %s/s.", span(d.Link), units.Bytes(primary.Size), span(d.Fallback), units.Bytes(api.CopyRate))
	}
	if d.Clone > 0 {
		text += fmt.Sprintf(" Cloning %s in %d files takes about %s, assuming %s/s.", units.Bytes(primary.Size), primary.Rehearsed.Files, span(d.Clone), units.Bytes(api.CopyRate))
	}
	if len(d.Cloning) > 0 {
		text += fmt.Sprintf("\nThese standbys must clone, because they have damaged pages or an earlier holdfast: %s.", strings.Join(d.Cloning, ", "))
	}
	return text
}

func (u upgradeCmd) follow(ctx context.Context, since uint64, notes []string) error {
	s, err := u.Follow(ctx, since)
	if err != nil {
		if ctx.Err() != nil {
			fmt.Fprintln(u.env.Stderr, "The agents go on with the upgrade. Run the command again to follow it, or use --abort.")
		} else if s.Open && s.Upgrade != nil && s.Upgrade.Phase == cluster.UpgradeRolledBack {
			u.warnOfUnlogged(ctx, s)
		}
		return err
	}
	if s.Upgrade.Reason != "" {
		notes = append(notes, "statistics are incomplete, so queries may be slow: run ANALYZE in each database ("+s.Upgrade.Reason+")")
	}
	return command.PrintResult(u.env, u.asJSON, s.Upgrade, func(w io.Writer, done *api.Upgrade) {
		fmt.Fprintf(w, "Cluster %s runs PostgreSQL %d, and %s accepts writes.\n", s.Cluster, done.To, s.Primary)
		if s.Archive.URL != "" {
			fmt.Fprintf(w, "Backups now go to %s. The old archive is no longer pruned, and a restore of it needs PostgreSQL %d.\n", s.Archive.URL, done.From)
		}
		for _, text := range notes {
			fmt.Fprintf(w, "Note: %s.\n", text)
		}
	})
}

func (u upgradeCmd) rollBack(ctx context.Context) error {
	s, err := u.Abort(ctx)
	if err != nil {
		return err
	}
	defer u.warnOfUnlogged(ctx, s)
	return command.PrintResult(u.env, u.asJSON, s.Upgrade, func(w io.Writer, last *api.Upgrade) {
		fmt.Fprintf(w, "Rolled back: %s accepts writes on PostgreSQL %d.\n", s.Primary, last.From)
	})
}

func (u upgradeCmd) warnOfUnlogged(ctx context.Context, s api.Status) {
	if text := u.Agent.UnloggedAfterRollback(ctx, u.primary, s); text != "" {
		fmt.Fprintln(u.env.Stderr, text)
	}
}
