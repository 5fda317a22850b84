//go:build linux

package setupcmd

import (
	"cmp"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/signal"
	"path/filepath"
	"syscall"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/cli/localnode"
	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/infra/pki"
	"github.com/holdfast-db/holdfast/internal/node/membership"
	"github.com/holdfast-db/holdfast/internal/node/sdnotify"
	"github.com/holdfast-db/holdfast/internal/node/server"
	"github.com/holdfast-db/holdfast/internal/proxy"
	"github.com/holdfast-db/holdfast/internal/sys/priority"
)

func newProxyCmd(env command.Env) *cobra.Command {
	var file, state string
	var debug bool
	cmd := &cobra.Command{
		Use:   "proxy --config FILE",
		Short: "Give applications one address that follows the primary",
		Long: "Run beside the application, in the foreground. The proxy holds new connections while there is no\n" +
			"primary, resets connections to a deposed one, and never replays a statement. With --pool, sessions\n" +
			"and short transactions outlast a switchover or restart, unless a LISTEN or the like pins them.\n\n" +
			"FILE is a proxy.yaml from `holdfast proxy issue`, or a member's node.yaml. Flags override proxy.yaml.",
		Example: "  holdfast proxy issue web --out proxy.yaml    # on a member\n  holdfast proxy --config proxy.yaml --listen 127.0.0.1:6432\n" +
			"  holdfast proxy --config proxy.yaml --pool --direct-listen 127.0.0.1:6433 --read-listen 127.0.0.1:6434",
		RunE: func(cmd *cobra.Command, _ []string) error {
			o, err := proxyOptions(env, file, state)
			if err == nil {
				err = overrideProxy(o.Config, cmd.Flags())
			}
			if err == nil {
				o.HTTPToken, err = server.ReadToken(o.Config.HTTP)
			}
			if err != nil {
				return err
			}
			level := slog.LevelInfo
			if debug {
				level = slog.LevelDebug
			}
			o.Log = slog.New(slog.NewTextHandler(env.Stderr, &slog.HandlerOptions{Level: level}))
			signal.Ignore(syscall.SIGHUP) // log rotation and closed terminals send it
			priority.LockProgram()
			notifier := sdnotify.Start(o.Log)
			defer notifier.Close()
			o.Listening = func() { notifier.Notify("READY=1") }
			err = proxy.Run(cmd.Context(), o)
			if errors.Is(err, proxy.ErrRefused) {
				return command.WithCode(command.ExitRefused, err)
			}
			return command.InfraError(err)
		},
		SuggestionsMinimumDistance: 2,
	}
	f := cmd.Flags()
	f.StringVar(&file, "config", "", "path to proxy.yaml or node.yaml (default: $HOLDFAST_CONFIG)")
	f.StringVar(&state, "state", "", "directory for the last epoch and members (default: $STATE_DIRECTORY, the member's, or ~/.local/state/holdfast)")
	f.BoolVar(&debug, "debug", false, "enable debug logging")
	proxyFlags(f, config.DefaultProxy())
	cmd.AddCommand(newProxyIssueCmd(env), newProxyRevokeCmd(env), newProxyListCmd(env), newProxyDisconnectCmd(env))
	return cmd
}

// proxyFlags binds the flags that have a key in proxy.yaml.
func proxyFlags(f *pflag.FlagSet, c *config.Proxy) {
	f.StringVar(&c.Listen, "listen", c.Listen, "address that leads to the primary")
	f.StringVar(&c.ReadListen, "read-listen", c.ReadListen, "address that leads to a standby within --max-lag, or else to the primary")
	f.StringVar(&c.DirectListen, "direct-listen", c.DirectListen, "with --pool: an unpooled address that leads to the primary")
	f.StringVar(&c.HTTP.Listen, "http-listen", c.HTTP.Listen, "address for /health, /ready, /live and /metrics (default: none)")
	f.StringVar(&c.HTTP.Token, "http-token", c.HTTP.Token, "file with the token for /metrics; required unless --http-listen is a loopback address")
	f.BoolVar(&c.Containers, "containers", c.Containers, "also serve the containers on Docker's bridge networks")
	f.BoolVar(&c.Pool, "pool", c.Pool, "pool the server connections of --listen")
	f.IntVar(&c.PoolSize, "pool-size", c.PoolSize, "limit of server connections per role and database (default: none)")
	f.StringVar(&c.PoolSessions, "pool-sessions", c.PoolSessions, "isolated, or shared between pooled clients")
	f.StringVar(&c.HoldTimeout, "hold-timeout", c.HoldTimeout, "how long a client waits for a primary")
	f.IntVar(&c.MaxWaiting, "max-waiting", c.MaxWaiting, "how many unpooled clients may wait for a primary")
	f.IntVar(&c.MaxConnections, "max-connections", c.MaxConnections, "limit of pooled and of unpooled clients")
	f.StringVar(&c.MaxLag, "max-lag", c.MaxLag, "how much WAL a standby behind --read-listen may have left to replay")
}

// overrideProxy applies the flags that were given.
func overrideProxy(c *config.Proxy, given *pflag.FlagSet) (err error) {
	settings := pflag.NewFlagSet("", pflag.ContinueOnError)
	proxyFlags(settings, c)
	given.Visit(func(f *pflag.Flag) {
		if settings.Lookup(f.Name) != nil {
			err = cmp.Or(err, settings.Set(f.Name, f.Value.String()))
		}
	})
	return cmp.Or(err, c.ValidateFlags())
}

// loadProxyFile returns nil without an error if the file is not a proxy.yaml.
func loadProxyFile(env command.Env, file string) (*config.Proxy, error) {
	file = cmp.Or(file, env.Getenv("HOLDFAST_CONFIG"))
	if data, err := config.ReadFile(file); err == nil && config.IsProxyFile(data) {
		return config.ParseProxy(file, data)
	}
	return nil, nil
}

func proxyOptions(env command.Env, file, state string) (o proxy.Options, err error) {
	if o.Config, err = loadProxyFile(env, file); err != nil {
		return o, err
	}
	state = cmp.Or(state, env.Getenv("STATE_DIRECTORY"))
	if o.Config != nil {
		if err := o.Config.ReadCredential(config.ReadFile); err != nil {
			return o, err
		}
		_, err = pki.ProxyClientTLS([]byte(o.Config.CA))
		if home := env.Getenv("HOME"); home != "" || env.Getenv("XDG_STATE_HOME") != "" {
			state = cmp.Or(state, filepath.Join(cmp.Or(env.Getenv("XDG_STATE_HOME"), filepath.Join(home, ".local", "state")), "holdfast"))
		}
	} else {
		var c *config.Node
		if c, err = localnode.LoadConfig(env, file); err != nil {
			return o, err
		}
		o.Config, o.TLS = memberProxy(c)
		state = cmp.Or(state, c.State)
		_, err = o.TLS()
	}
	if err != nil {
		return o, fmt.Errorf("%w; `holdfast proxy issue NAME` on a member writes a file that needs no other", err)
	}
	state = cmp.Or(state, "/var/lib/holdfast")
	o.StateFile = proxy.StateFile(state, o.Config)
	if o.TLS == nil {
		frozen := env.Getenv("CREDENTIALS_DIRECTORY") != "" && env.Getenv("STATE_DIRECTORY") != ""
		o.Reload = proxy.Reloader(cmp.Or(file, env.Getenv("HOLDFAST_CONFIG")), o.StateFile, frozen)
	}
	o.Version = env.Version
	o.Host, _ = os.Hostname()
	return o, nil
}

// memberProxy returns the settings of a proxy that uses a member's certificate. That is read for
// each connection, because it may be renewed.
func memberProxy(c *config.Node) (*config.Proxy, func() (*tls.Config, error)) {
	p := config.DefaultProxy()
	p.Cluster = c.Cluster
	roster, _ := membership.Load(c) // node.yaml's members will do
	for _, m := range roster.Members() {
		p.Agents = append(p.Agents, m.Address)
	}
	return p, func() (*tls.Config, error) {
		id, err := pki.LoadIdentity(c.Identity)
		if err != nil {
			return nil, err
		}
		return id.TLS()
	}
}
