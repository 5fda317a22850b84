package setupcmd

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/provision/clusterdir"
	"github.com/holdfast-db/holdfast/internal/provision/deploy"
)

type clusterDeploy struct {
	deploy.Options
	notify string
	asJSON bool
}

func newClusterDeployCmd(env command.Env) *cobra.Command {
	var o clusterDeploy
	cmd := &cobra.Command{
		Use:   "deploy DIR",
		Short: "Install, start or upgrade a cluster over ssh",
		Long: "Install PostgreSQL, holdfast and each node's directory from DIR, the output of `holdfast cluster init`,\n" +
			"on Debian or Ubuntu hosts. Then start the agents, create a first database and print its connection string.\n" +
			"It needs root or sudo without a password. DIR remembers the ssh options and the proxies' hosts.\n\n" +
			"All hosts are checked before any is changed. Running it again adds what is missing. It leaves out\n" +
			"members that are down. Only flags change a running member. A new one gets the running members'\n" +
			"retention, bucket key and notifications, whatever DIR says. It also lets the agents install\n" +
			"PostgreSQL's minor releases, in the nightly window of the setting holdfast.patch_window.\n\n" +
			"With --upgrade, it installs this holdfast and the current minor release of PostgreSQL on one member\n" +
			"at a time, the primary last, and then restarts the proxies. After a fault, run it again to continue.",
		Example: "  holdfast cluster deploy orders --ssh-user root --proxy web1 --containers\n  holdfast cluster deploy orders --keep-for 30d --bucket-key new-credentials\n  holdfast cluster deploy orders --upgrade --reboot",
		Args:    command.WantArgs(1, 1),
		RunE: func(cmd *cobra.Command, args []string) error {
			o.Dir, o.DatabaseGiven = clusterdir.Find(args[0]), cmd.Flags().Changed("database")
			if cmd.Flags().Changed("keep") && o.Keep < 1 {
				return errors.New("--keep: use 1 or more backups; to keep all, give --keep-for forever")
			}
			return o.run(cmd.Context(), env)
		},
	}
	f := cmd.Flags()
	sshFlags(f, &o.SSH)
	f.StringSliceVar(&o.Only, "only", nil, "deploy only these `nodes`")
	f.StringVar(&o.Binary, "binary", "", "Linux build to install (default: this program)")
	f.StringVar(&o.Package, "package", "", "holdfast's .deb `file` to install in place of a binary; with --upgrade, hosts move to it")
	f.BoolVar(&o.Upgrade, "upgrade", false, "upgrade holdfast and PostgreSQL's minor release on the members, one at a time")
	f.BoolVar(&o.Reboot, "reboot", false, "with --upgrade: also reboot each member")
	f.BoolVar(&o.AcceptLoss, "yes", false, "shorten the retention; with --upgrade, give up unlogged rows and logical slots")
	f.IntVar(&o.Postgres, "postgres", 0, "PostgreSQL `major` version (default: the installed one, or the distribution's)")
	f.BoolVar(&o.PGDG, "pgdg", false, "add the PGDG apt repository, which has every major version (default: 18)")
	f.StringSliceVar(&o.Extensions, "extension", nil, "install postgresql-MAJOR-`NAME` everywhere, and create its extension")
	f.StringVar(&o.Database, "database", "app", "role and database to create; without this flag, only in a cluster that has no database yet")
	f.StringVar(&o.Locale, "locale", "", "how that database sorts text (default: en-US)")
	f.StringVar(&o.notify, "notify", "", command.NotifyFileUsage+"; it is set on running nodes too, and tested")
	f.StringVar(&o.KeepFor, "keep-for", "", "keep backups for this `period`, such as 30d or forever")
	f.IntVar(&o.Keep, "keep", 0, "keep at least this `number` of full backups")
	f.StringVar(&o.BucketKey, "bucket-key", "", "credentials `file` with the archive's new key; every member tries it first")
	f.StringVar(&o.CopyBucketKey, "copy-bucket-key", "", "the same `file` for archive.copy_to")
	f.StringArrayVar(&o.Proxies, "proxy", nil, "install the proxy on this `[USER@]HOST`; repeatable")
	f.BoolVar(&o.Containers, "containers", false, "with --proxy: also serve the host's Docker containers")
	f.StringArrayVar(&o.ForgetProxies, "forget-proxy", nil, "stop managing the proxy on this `HOST`; it keeps running")
	f.DurationVar(&o.Timeout, "timeout", 10*time.Minute, "how long to wait for the cluster after starting it, and after each step of an upgrade")
	f.BoolVar(&o.DryRun, "dry-run", false, "check the hosts and the archive, and only list the changes")
	f.BoolVar(&o.asJSON, "json", false, "print JSON")
	return cmd
}

type DeployReport struct {
	deploy.Result
	Changes  []string `json:"changes"`
	Warnings []string `json:"warnings,omitempty"`
}

func (o clusterDeploy) checkFlags() error {
	_, invalid := config.Archive{KeepFor: o.KeepFor}.Policy()
	changesArchive := o.KeepFor != "" || o.Keep != 0 || o.BucketKey != "" || o.CopyBucketKey != ""
	switch {
	case invalid != nil:
		return fmt.Errorf("--keep-for: %w", invalid)
	case changesArchive && len(o.Only) > 0:
		return errors.New("the retention and the bucket's key are the same on all members: leave out --only")
	case o.Containers && len(o.Proxies) == 0:
		return errors.New("--containers needs --proxy HOST")
	case o.Timeout <= 0:
		return errors.New("--timeout must be positive, such as 10m")
	case o.Reboot && !o.Upgrade:
		return errors.New("--reboot needs --upgrade")
	case o.Package != "" && o.Binary != "":
		return errors.New("give either --package or --binary")
	case o.Package == "":
		return nil
	}
	if _, err := os.Stat(o.Package); err != nil {
		return fmt.Errorf("--package: %w; `make dist` builds the .deb", err)
	}
	return nil
}

func (o clusterDeploy) run(ctx context.Context, env command.Env) (err error) {
	if err := o.checkFlags(); err != nil {
		return err
	}
	if o.Binary == "" {
		if o.Binary, err = os.Executable(); err != nil {
			return err
		}
	}
	if o.Notify, err = command.LoadNotify(o.notify); err != nil {
		return err
	}
	var mu sync.Mutex
	o.Progress = func(text string) {
		mu.Lock()
		defer mu.Unlock()
		fmt.Fprintln(env.Stderr, text)
	}
	d, err := deploy.Load(o.Options)
	if err != nil {
		return err
	}
	defer d.Close(ctx)
	o.Progress("checking the hosts")
	plan, err := d.Check(ctx)
	report := DeployReport{Changes: append([]string{}, plan...)}
	if err == nil && o.DryRun {
		err = d.CheckArchives(ctx)
	}
	if err == nil && !o.DryRun {
		if err = d.Apply(ctx); err == nil {
			ctx, cancel := context.WithTimeoutCause(ctx, o.Timeout, fmt.Errorf("timed out after %s", o.Timeout))
			defer cancel()
			report.Result, err = d.Wait(ctx)
		}
	}
	report.Warnings = d.Warnings
	for _, w := range d.Warnings {
		o.Progress("Warning: " + w)
	}
	switch {
	case errors.Is(err, deploy.ErrSharedHost):
		return err
	case errors.Is(err, deploy.ErrRefused):
		return command.WithCode(command.ExitRefused, err)
	case err != nil:
		return command.InfraError(err)
	case o.asJSON:
		return command.PrintJSON(env.Stdout, report)
	}
	_, err = fmt.Fprint(env.Stdout, report.text(o.DryRun))
	return err
}

func (r DeployReport) text(dryRun bool) string {
	switch {
	case dryRun && len(r.Changes) == 0:
		return "Checks passed. The hosts need no change.\n"
	case dryRun:
		return "Checks passed. Without --dry-run:\n\n  " + strings.Join(r.Changes, "\n  ") + "\n"
	}
	text := fmt.Sprintf("Cluster %s is accepting writes, with primary %s.", r.Cluster, r.Primary)
	if len(r.Changes) == 0 {
		text += " The hosts needed no change."
	}
	text += "\n\n"
	if r.DSN != "" {
		text += "  " + r.DSN + "\n\n"
	}
	if r.PasswordFile != "" {
		text += "The password is in " + r.PasswordFile + "; psql reads it if you set PGPASSFILE to that path.\n"
	}
	if r.Archive != "" {
		text += "Backups are in " + r.Archive + ".\n"
	}
	if r.Patching != "" {
		text += r.Patching + "\n"
	}
	if !r.Notifies {
		text += "Nobody is told of alarms. Unless you scrape the metrics, add --notify FILE; see docs/notifications.md.\n"
	}
	if len(r.Proxies) > 0 {
		return text + "Applications on " + strings.Join(r.Proxies, ", ") + " connect to the proxy there; see docs/cluster/proxy.md.\n"
	}
	return text + "To connect an application, add --proxy HOST; see docs/cluster/proxy.md.\n"
}
