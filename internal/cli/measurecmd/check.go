package measurecmd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"github.com/spf13/cobra"

	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/infra/drbd"
	"github.com/holdfast-db/holdfast/internal/infra/kube"
	"github.com/holdfast-db/holdfast/internal/measure/audit"
	"github.com/holdfast-db/holdfast/internal/measure/audit/kubeaudit"
)

const checkTimeout = 2 * time.Minute

func newCheckCmd(env command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use:     "check",
		Short:   "Check a cluster, Kubernetes or a DRBD node for risks to data",
		Example: "  holdfast check cluster\n  holdfast check kubernetes\n  holdfast check drbd",
	}
	cmd.AddCommand(newCheckClusterCmd(env), newCheckKubernetesCmd(env), newCheckDRBDCmd(env))
	return cmd
}

func newCheckKubernetesCmd(env command.Env) *cobra.Command {
	var (
		options kube.Options
		files   []string
		asJSON  bool
	)
	cmd := &cobra.Command{
		Use:   "kubernetes",
		Short: "Check Postgres and SQLite databases, their storage and their backups",
		Long: `Check a live cluster or manifests for settings that lose data or delay a failover.
The report lists each database as checked or not checked: CloudNativePG, other operators, plain
workloads, Litestream and Helm releases. Each finding names the object, the consequence and the fix.
The command changes nothing and reads no Secrets. A directory is read as Kustomize and Flux would
apply it. It exits with 4 when data is at risk, with 2 when a manifest is invalid or when there are
databases and none could be checked, and otherwise with 0.`,
		Example: `  holdfast check kubernetes --context production
  holdfast check kubernetes -f manifests/
  kubectl kustomize . | holdfast check kubernetes -f - --json`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			inventory := &kubeaudit.Inventory{Namespace: options.Namespace}
			var err error
			if len(files) > 0 {
				err = readManifests(inventory, files, env.Stdin)
			} else {
				err = fetchInventory(cmd.Context(), inventory, options)
			}
			if err != nil {
				return err
			}
			if err := inventory.CheckSize(); err != nil {
				return err
			}
			return printAudit(env, kubeaudit.Check(inventory, time.Now()), asJSON)
		},
	}
	flags := cmd.Flags()
	flags.StringArrayVarP(&files, "filename", "f", nil, "check a `FILE`, a directory or - (standard input) instead of a live cluster; repeatable")
	flags.StringVar(&options.Kubeconfig, "kubeconfig", "", "kubeconfig `FILE` (default $KUBECONFIG or ~/.kube/config)")
	flags.StringVar(&options.Context, "context", "", "kubeconfig context")
	flags.StringVarP(&options.Namespace, "namespace", "n", "", "check the databases of one namespace (default all)")
	flags.BoolVar(&asJSON, "json", false, "print JSON")
	cmd.MarkFlagsMutuallyExclusive("filename", "context")
	cmd.MarkFlagsMutuallyExclusive("filename", "kubeconfig")
	return cmd
}

func readManifests(inventory *kubeaudit.Inventory, files []string, stdin io.Reader) (err error) {
	for _, file := range files {
		if file == "-" {
			err = inventory.Read("standard input", stdin)
		} else {
			err = inventory.ReadPath(file)
		}
		if err != nil {
			return err
		}
	}
	if inventory.Empty() {
		return errors.New("the input has no Kubernetes objects; give manifests, or the output of `kubectl get -o yaml` or `helm template`")
	}
	return nil
}

func fetchInventory(ctx context.Context, inventory *kubeaudit.Inventory, options kube.Options) error {
	client, err := kube.Connect(options)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	return command.InfraError(inventory.Fetch(ctx, client))
}

func newCheckDRBDCmd(env command.Env) *cobra.Command {
	var (
		file   string
		asJSON bool
	)
	cmd := &cobra.Command{
		Use:   "drbd",
		Short: "Check whether this DRBD node is safe to reboot",
		Long: `Check that every DRBD resource is connected and up to date on all of its nodes. The command reads
drbdsetup status (DRBD 8.4 or 9), because LINSTOR can list a copy as UpToDate during a resync.
It exits with 0 when a reboot is safe, 4 when it is not, and 2 when it cannot tell.`,
		Example: `  holdfast check drbd
  ssh db1 sudo drbdsetup status --verbose --statistics | holdfast check drbd -f -`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			status, err := readDRBDStatus(cmd.Context(), file, env.Stdin)
			if err != nil {
				return err
			}
			resources, err := drbd.ParseStatus(status)
			if err != nil {
				return fmt.Errorf("read the DRBD status: %w; give the output of `drbdsetup status --verbose`, not LINSTOR's or /proc/drbd", err)
			}
			if len(resources) == 0 {
				return command.InfraError(errors.New("cannot tell: no DRBD resource is up; after a boot, wait for them or run `drbdadm up all`"))
			}
			return printAudit(env, audit.DRBD(resources), asJSON)
		},
	}
	cmd.Flags().StringVarP(&file, "filename", "f", "", "read the output of drbdsetup status from a `FILE` or - (standard input)")
	cmd.Flags().BoolVar(&asJSON, "json", false, "print JSON")
	return cmd
}

func readDRBDStatus(ctx context.Context, file string, stdin io.Reader) ([]byte, error) {
	switch file {
	case "":
		ctx, cancel := context.WithTimeout(ctx, checkTimeout)
		defer cancel()
		status, err := drbd.RunStatus(ctx)
		return status, command.InfraError(err)
	case "-":
		return audit.ReadText(stdin)
	}
	f, err := os.Open(file)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return audit.ReadText(f)
}

func printAudit(env command.Env, report *audit.Report, asJSON bool) error {
	if err := command.PrintJSONOrText(env.Stdout, asJSON, report, report.Text()); err != nil {
		return err
	}
	switch {
	case report.AtRisk:
		return command.WithCode(command.ExitRefused, command.ErrSilent)
	case report.Undecided:
		return command.WithCode(command.ExitInfra, command.ErrSilent)
	}
	return nil
}
