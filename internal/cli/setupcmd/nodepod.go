//go:build linux

package setupcmd

import (
	"context"
	"errors"
	"log/slog"
	"net/netip"
	"os"
	"os/exec"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/node"
	"github.com/holdfast-db/holdfast/internal/node/maintenance"
	"github.com/holdfast-db/holdfast/internal/node/orchestrator"
	"github.com/holdfast-db/holdfast/internal/node/pod"
)

// newNodePodCmd is the command of the Helm chart's container.
func newNodePodCmd(env command.Env) *cobra.Command {
	o := pod.Options{Output: env.Stdout}
	cmd := &cobra.Command{
		Use:    "pod",
		Short:  "Run the agent in a pod of the Helm chart",
		Hidden: true,
		RunE: func(cmd *cobra.Command, _ []string) error {
			o.Config = env.Getenv("HOLDFAST_CONFIG")
			if o.Config == "" || !o.IP.IsValid() {
				return errors.New("only the Helm chart runs this command; see docs/kubernetes.md")
			}
			if os.Getpid() == 1 {
				return runAsInit(cmd.Context(), env)
			}
			o.ImageMajor, _ = strconv.Atoi(env.Getenv("PG_MAJOR")) // the official images set it
			o.OwnAppSecret = env.Getenv("POD_APP_SECRET") != ""    // an older image would refuse a new flag
			o.AppLocale, o.AppExtensions = env.Getenv("POD_APP_LOCALE"), strings.Fields(env.Getenv("POD_APP_EXTENSIONS"))
			return runPod(cmd.Context(), env, o)
		},
	}
	f := cmd.Flags()
	f.StringVar(&o.Name, "name", "", "the pod's name")
	f.StringVar(&o.Namespace, "namespace", "", "the pod's namespace")
	f.Func("ip", "the pod's IP address", func(s string) (err error) { o.IP, err = netip.ParseAddr(s); return err })
	f.Int64Var(&o.Memory, "memory", 0, "the container's memory request, in bytes")
	f.StringVar(&o.BaseConfig, "base-config", "", "the chart's part of node.yaml")
	f.StringVar(&o.CADir, "ca-dir", "", "directory with ca.crt and ca.key")
	f.StringVar(&o.NotifyDir, "notify-dir", "", "directory with the files webhook, ping or notify.yaml")
	f.StringVar(&o.InitSQL, "init-sql", "", "file with the statements for a new cluster, as JSON")
	f.StringVar(&o.AppUser, "app-user", "app", "the application's role")
	f.StringVar(&o.AppDatabase, "app-database", "app", "the application's database")
	f.StringVar(&o.AppPasswordFile, "app-password-file", "", "file with that role's password")
	return cmd
}

// runAsInit runs the same command as a child. It needs no guard; see pod.Init.
func runAsInit(ctx context.Context, env command.Env) error {
	exe, err := os.Executable()
	if err != nil {
		return command.InfraError(err)
	}
	child := exec.CommandContext(context.WithoutCancel(ctx), exe, env.Args...)
	child.Stdout, child.Stderr, child.Env = env.Stdout, env.Stderr, append(os.Environ(), node.UnguardedEnv+"=1")
	code, err := pod.Init(ctx, child)
	if code != command.ExitOK {
		return command.WithCode(code, command.ErrSilent)
	}
	return command.InfraError(err)
}

func runPod(ctx context.Context, env command.Env, o pod.Options) error {
	o.Log = slog.New(slog.NewTextHandler(env.Stderr, nil))
	o.Agent = func(ctx context.Context, c *config.Node, p orchestrator.Platform) error {
		return runNode(ctx, env, c, o.Config, false, p)
	}
	if err := pod.Run(ctx, o); err != nil {
		return err
	}
	stop, err := stopOptions(ctx, env, o.Config, nil)
	if err != nil {
		return err
	}
	return command.InfraError(maintenance.StopNode(context.WithoutCancel(ctx), stop, node.ArchiveAfterStop, env.Stdout))
}
