package setupcmd

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/infra/pki"
	"github.com/holdfast-db/holdfast/internal/node/certrenew"
	"github.com/holdfast-db/holdfast/internal/provision/clusterdir"
)

func newCertCmd(env command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "cert", Short: "Renew or replace a cluster's certificates", Example: "  holdfast cert renew orders",
	}
	cmd.AddCommand(newCertRenewCmd(env), newCertRotateCmd(env), newCertRotateStepCmd(env))
	return cmd
}

// Renewals is what `cert renew` prints with --json.
type Renewals struct {
	Expires time.Time `json:"expires"`
	Nodes   []renewal `json:"nodes"`
}

type renewal struct {
	Node      string `json:"node"`
	Written   bool   `json:"written"`
	Installed bool   `json:"installed"`
	Message   string `json:"message"`
}

func newCertRenewCmd(env command.Env) *cobra.Command {
	var o certrenew.Options
	var days int
	var asJSON bool
	cmd := &cobra.Command{
		Use:   "renew DIR",
		Short: "Renew the CA and node certificates without downtime",
		Long: "Renew the certificates in DIR, the output of `holdfast cluster init`, and send them to each member's\n" +
			"agent port, or else over the ssh of `cluster deploy`. Nothing restarts.\n" +
			"Run it on the machine that has the CA key; no key changes or is sent.\n\n" +
			"For a member that it cannot reach, the command prints how to copy the files. That also works after\n" +
			"they have expired. It is safe to repeat. `holdfast status --verbose` shows the expiry dates.",
		Example: "  holdfast cert renew orders\n  holdfast cert renew orders --days 365 --offline",
		Args:    command.WantArgs(1, 1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if days < 1 || days > 36500 {
				return fmt.Errorf("--days %d: use 1 to 36500", days)
			}
			o.Dir, o.NotAfter = clusterdir.Find(args[0]), time.Now().UTC().AddDate(0, 0, days)
			results, err := certrenew.Run(cmd.Context(), o)
			if err != nil {
				return err
			}
			if !o.Offline && clusterdir.Remembers(o.Dir) {
				if err := installOverSSH(cmd.Context(), o.Dir, results); err != nil {
					return err
				}
			}
			var failed []string
			text, all := "", Renewals{Expires: o.NotAfter.Truncate(time.Second)}
			for _, r := range results {
				one := renewal{Node: r.Node, Written: r.Written, Installed: r.Installed, Message: renewalText(o, r)}
				text, all.Nodes = text+one.Message+"\n", append(all.Nodes, one)
				if r.Err != nil {
					failed = append(failed, r.Node)
				}
			}
			if err := command.PrintJSONOrText(env.Stdout, asJSON, all, text); err != nil {
				return err
			}
			if len(failed) > 0 {
				return command.InfraError(fmt.Errorf("not renewed on %s: follow the steps above, or run the command again later", strings.Join(failed, ", ")))
			}
			return nil
		},
	}
	cmd.Flags().BoolVar(&asJSON, "json", false, "print JSON")
	cmd.Flags().IntVar(&days, "days", 3650, "validity of the renewed certificates")
	cmd.Flags().BoolVar(&o.Offline, "offline", false, "contact no host; write the files and print how to copy them")
	return cmd
}

// installOverSSH serves the members whose agent port is out of reach.
func installOverSSH(ctx context.Context, dir string, results []certrenew.Result) error {
	access, err := clusterdir.LoadAccess(dir)
	if err != nil {
		return err
	}
	for i := range results {
		if r := &results[i]; r.Written && !r.Installed && !errors.Is(r.Err, pki.ErrOtherCA) {
			r.Err = access.InstallRenewed(ctx, dir, r.Node, r.Address, r.IdentityDir)
			r.Installed = r.Err == nil
		}
	}
	return nil
}

func renewalText(o certrenew.Options, r certrenew.Result) string {
	until := o.NotAfter.Format(time.DateOnly)
	outcome := "written, valid until " + until
	switch {
	case r.Installed:
		return r.Node + ": renewed until " + until
	case !r.Written, errors.Is(r.Err, pki.ErrOtherCA), errors.Is(r.Err, clusterdir.ErrNotReloaded):
		return fmt.Sprintf("%s: NOT renewed: %v", r.Node, r.Err)
	case r.Err != nil:
		outcome = fmt.Sprintf("NOT installed: %v", r.Err)
	}
	apply := "holdfast config reload --config " + r.IdentityDir + "/node.yaml   # or start its agent"
	host := r.Address[:max(0, strings.LastIndex(r.Address, ":"))] // scp needs the brackets of an IPv6 address
	return fmt.Sprintf("%s: %s. To install:\n  scp %s/ca.crt %[3]s/node.crt root@%s:%s/\n  ssh root@%s %s",
		r.Node, outcome, filepath.Join(o.Dir, r.Node), host, r.IdentityDir, strings.Trim(host, "[]"), apply)
}
