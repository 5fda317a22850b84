package setupcmd

import (
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/provision/rotate"
	"github.com/holdfast-db/holdfast/internal/text/shellword"
)

func newCertRotateCmd(env command.Env) *cobra.Command {
	var o rotate.Options
	var proxies []string
	var asJSON bool
	cmd := &cobra.Command{
		Use:   "rotate NEWDIR --cluster OLDDIR",
		Short: "Replace the CA and every credential under it",
		Long: "Replace the cluster's CA, the members' keys, their replication credentials and the proxies' tokens,\n" +
			"and write a new cluster directory. Use it when somebody who had the old directory leaves, or when it is lost.\n\n" +
			"It needs ssh to every member and to the proxies' hosts, but no old key. Nothing restarts, and the archive\n" +
			"stays. After an error or an interruption, run the same command again. Passwords and the bucket's key do\n" +
			"not change: the command ends with the steps that replace them.",
		Example: "  holdfast cert rotate orders-2 --cluster orders\n  holdfast cert rotate orders-2 --host root@10.0.0.1 --ssh-user root --proxy web1 --proxy web2",
		Args:    command.WantArgs(1, 1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if o.Timeout <= 0 {
				return errors.New("--timeout must be positive, such as 2m")
			}
			if o.OldDir == "" && o.Host == "" {
				return errors.New("give the old directory with --cluster, or a member's ssh destination with --host if that is lost")
			}
			o.Dir, o.Progress = args[0], func(text string) { fmt.Fprintln(env.Stderr, text) }
			for _, p := range proxies {
				target, file, _ := strings.Cut(p, "=")
				o.Proxies = append(o.Proxies, rotate.ProxyHost{Target: target, File: file})
			}
			result, err := rotate.Run(cmd.Context(), o)
			if errors.Is(err, rotate.ErrRefused) {
				return command.WithCode(command.ExitRefused, err)
			} else if err != nil {
				return command.InfraError(fmt.Errorf("%w\nThe old credentials may still work. Run the same command again to continue", err))
			}
			return command.PrintResult(env, asJSON, result, func(w io.Writer, r rotate.Result) { printRotation(w, r, o.Dir) })
		},
	}
	f := cmd.Flags()
	f.StringVar(&o.OldDir, "cluster", "", "the old directory, `OLDDIR`, which knows the ssh options and the hosts")
	f.StringVar(&o.Host, "host", "", "without that directory: any member, as `[USER@]HOST`")
	f.StringVar(&o.Cluster, "name", "", "the cluster's name, if that host has several")
	f.StringArrayVar(&proxies, "proxy", nil, "a proxy's `HOST[=FILE]`; repeatable (default FILE: /etc/holdfast/NAME/proxy.yaml)")
	f.BoolVar(&o.DropProxies, "drop-proxies", false, "cut off running proxies that lack their new credential")
	sshFlags(f, &o.SSH)
	f.DurationVar(&o.Timeout, "timeout", 2*time.Minute, "how long to wait for the cluster after each step")
	f.BoolVar(&asJSON, "json", false, "print JSON")
	return cmd
}

// secretSteps says how to replace each secret that a cluster directory may hold, by its key in node.yaml.
var secretSteps = map[string]string{
	"archive.credentials_file":         "The bucket's key: create a new one at your provider, write it to a credentials file, and run\n    `holdfast cluster deploy DIR --bucket-key FILE`. Then delete the old key at your provider.",
	"archive.copy_to.credentials_file": "The key of the second archive: the same, with `holdfast cluster deploy DIR --copy-bucket-key FILE`.",
	"archive.age_identity_file":        "The archive's private key: see docs/cluster/backups.md#encryption. Earlier backups stay readable with it.",
	"from_archive.credentials_file":    "The key of the archive that this cluster was restored from: delete it at your provider.",
	"notify":                           "The URLs for notifications: create new ones, and run `holdfast cluster deploy DIR --notify FILE`.\n    Then revoke the old ones.",
}

func printRotation(w io.Writer, r rotate.Result, dir string) {
	dir = shellword.Join(dir)
	fmt.Fprintf(w, "Cluster %s has a new CA. Its members (%s) refuse the old certificates and proxy tokens.\n", r.Cluster, strings.Join(r.Members, ", "))
	fmt.Fprintf(w, "Use %s from now on. Keep it safe and away from the hosts.\n", dir)
	for _, p := range r.Proxies {
		fmt.Fprintf(w, "The proxy %s has its new token.\n", p)
	}
	for _, file := range r.Uninstalled {
		fmt.Fprintf(w, "No host of --proxy has the credential in %s. Copy its keys token and ca to each proxy that uses it.\n", file)
	}
	fmt.Fprint(w, "\nThe old access has NOT ended until you also replace these:\n\n")
	fmt.Fprintln(w, "  - The ssh keys: remove those of the person or the laptop from every host. If one could log in during\n    this rotation, rotate again afterwards.")
	for _, role := range r.Roles {
		fmt.Fprintf(w, "  - The password of %s: `holdfast role rotate %s --cluster %s`, and later the same with --finish\n", role, shellword.Join(role), dir)
	}
	for _, key := range r.Secrets {
		step, known := secretSteps[key]
		if !known {
			step = "The file that " + key + " names in node.yaml: replace it on each member, and run `holdfast config reload`."
		}
		fmt.Fprintf(w, "  - %s\n", strings.ReplaceAll(step, "DIR", dir))
	}
}
