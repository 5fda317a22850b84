// Package forward gives the operating commands --cluster DIR, which runs them on a member over ssh.
// It works on the words of the command line, because outside Linux most commands are placeholders.
package forward

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/infra/remote"
	"github.com/holdfast-db/holdfast/internal/provision/clusterdir"
)

// The commands with a node.yaml that are about this machine. An entry covers its subcommands.
var localCommands = []string{"node", "restore", "branch", "config check", "cluster demo", "sqlite", "lab", "simdisk", "demo"}

// explicitFlags say where a command's subject is, so the working directory does not.
var explicitFlags = []string{"--config", "--from", "--notify", "--sqlite"}

// Attach adds --cluster and --member to every command below cmd that has --config.
func Attach(env command.Env, cmd *cobra.Command) {
	for _, sub := range cmd.Commands() {
		Attach(env, sub)
	}
	if !operates(cmd) {
		return
	}
	cmd.Flags().String("cluster", "", "run on a member over ssh; `DIR` is the cluster's directory")
	cmd.Flags().String("member", "", "with --cluster: the `NODE` to run on (default: the primary)")
	local := cmd.RunE
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		l := parseLine(cmd, env.Args, args)
		dir, err := l.directory(env)
		switch {
		case err != nil:
			return err
		case dir == nil:
			return local(cmd, args)
		case l.path == "logs": // it asks every member itself
			cmd.SetContext(context.WithValue(cmd.Context(), dirKey{}, dir))
			return local(cmd, args)
		}
		return l.run(cmd.Context(), env, dir)
	}
}

type dirKey struct{}

// Dir returns the cluster's directory to a command that is not forwarded, or nil on a member.
func Dir(ctx context.Context) *clusterdir.Dir {
	dir, _ := ctx.Value(dirKey{}).(*clusterdir.Dir)
	return dir
}

func pathOf(cmd *cobra.Command) string {
	return strings.TrimPrefix(cmd.CommandPath(), cmd.Root().Name()+" ")
}

func operates(cmd *cobra.Command) bool {
	path := pathOf(cmd)
	isLocal := slices.ContainsFunc(localCommands, func(local string) bool { return strings.HasPrefix(path+" ", local+" ") })
	if isLocal || cmd.Hidden || cmd.RunE == nil {
		return false
	}
	return command.IsPlaceholder(cmd) || cmd.Flags().Lookup("config") != nil && path != "proxy"
}

func (l *line) namesItsSubject(env command.Env) bool {
	if (l.path == "diagnose" || l.path == "indexes") && (l.hasArguments || l.has("-h", "--host", "-p", "--port", "-d", "--dbname") || command.NamesServer(env)) {
		return true
	}
	if l.path == "psql" && l.has("--help") {
		return true
	}
	return env.Getenv("HOLDFAST_CONFIG") != "" || l.has(explicitFlags...)
}

// directory returns nil for a command that runs on this machine.
func (l *line) directory(env command.Env) (*clusterdir.Dir, error) {
	path, given := l.take("--cluster")
	l.member, _ = l.take("--member")
	switch {
	case given && path == "":
		return nil, errors.New("--cluster is empty: give the directory that `holdfast cluster init` wrote")
	case given && l.has("--config"):
		return nil, errors.New("give either --cluster or --config")
	case given && l.path == "proxy":
		return nil, errors.New("the proxy runs on the application's host: install it with `holdfast cluster deploy DIR --proxy HOST`")
	case given:
		return clusterdir.Open(clusterdir.Find(path))
	case l.path != "proxy" && !l.namesItsSubject(env) && clusterdir.Is("."):
		if dir, err := clusterdir.Open("."); err != nil || !dir.OnMember() || l.member != "" {
			return dir, err
		}
	}
	if l.member != "" {
		return nil, errors.New("--member needs --cluster DIR")
	}
	return nil, nil
}

// actsOnItsHost reports whether the choice of the member decides what the command does.
func (l *line) actsOnItsHost() bool {
	if l.has("--help") {
		return false
	}
	namesDirectory := strings.HasPrefix(l.path, "backup ") && slices.ContainsFunc(l.words, func(word string) bool { return strings.Contains(word, "file://") })
	return namesDirectory || l.path == "cluster recover" || l.path == "config reload" || l.path == "restart" && !l.has("--rolling")
}

func (l *line) choose(ctx context.Context, dir *clusterdir.Dir) (m clusterdir.Member, err error) {
	switch {
	case l.member != "":
		m, err = dir.Named(ctx, l.member)
	case l.path == "backup verify" || l.path == "backup copy":
		m, err = dir.ChooseStandby(ctx)
	default:
		m, err = dir.Choose(ctx)
	}
	if errors.Is(err, clusterdir.ErrNoMember) {
		return m, err
	}
	return m, command.InfraError(err)
}

func (l *line) run(ctx context.Context, env command.Env, dir *clusterdir.Dir) error {
	if l.member == "" && l.actsOnItsHost() {
		return fmt.Errorf("`holdfast %s` acts on one host: name it with --member NODE", l.path)
	}
	c := clusterdir.NewCommand()
	c.Stdin, c.Stdout, c.Stderr = env.Stdin, env.Stdout, env.Stderr
	c.Terminal = command.IsTerminal(env.Stdin) && command.IsTerminal(env.Stdout) && command.IsTerminal(env.Stderr)
	if err := l.bringAlong(ctx, env, c); err != nil {
		return err
	}
	out, err := l.openOutput(c)
	if err != nil {
		return err
	}
	defer out.discard()
	m, err := l.choose(ctx, dir)
	if err != nil {
		return err
	}
	c.Args = l.words
	data, err := m.Run(ctx, c)
	if saveErr := out.save(data, err == nil); saveErr != nil {
		return command.InfraError(fmt.Errorf("the command has run on %s, but its file is lost: %w", m.Name, saveErr))
	}
	if failed, ok := errors.AsType[*remote.Error](err); ok { // the command has printed why
		return command.WithCode(failed.Code, command.ErrSilent)
	}
	return command.InfraError(err)
}
