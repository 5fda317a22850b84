//go:build linux

package sqlitecmd

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/url"
	"os"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/coreos/go-systemd/v22/daemon"
	"github.com/spf13/cobra"

	"github.com/holdfast-db/holdfast/internal/cli/archiveflags"
	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/sqlite"
	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/errkind"
	"github.com/holdfast-db/holdfast/internal/sqlite/failover"
	"github.com/holdfast-db/holdfast/internal/sqlite/host"
	"github.com/holdfast-db/holdfast/internal/sqlite/link"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sys/fileops"
	"github.com/holdfast-db/holdfast/internal/sys/priority"
)

// sqliteFlags are the flags that the sqlite commands share.
type sqliteFlags struct {
	sqlite.Options
	access       archiveflags.Location
	tokenFile    string
	notifyFile   string
	identityFile string
	given        func(flag string) bool
}

// registerIdentity adds the flag of every command that reads an encrypted replica.
func (f *sqliteFlags) registerIdentity(cmd *cobra.Command) {
	cmd.Flags().StringVar(&f.identityFile, "age-identity-file", "", "`file` with the private key of an encrypted replica; a new replica is encrypted with it")
}

// keys reads the identity file.
func (f *sqliteFlags) keys() (keys replica.Keys, err error) {
	keys = f.Keys
	if f.identityFile != "" {
		keys.Identities, err = bucket.ReadAgeIdentity(f.identityFile)
	}
	return keys, err
}

// registerService adds the flags of a command that can run the primary.
func (f *sqliteFlags) registerService(cmd *cobra.Command) {
	flags := cmd.Flags()
	f.given = flags.Changed
	f.registerIdentity(cmd)
	flags.StringArrayVar(&f.Keys.Recipients, "age-recipient", nil, "encrypt for this age public `key`; repeatable (default: those of --age-identity-file)")
	flags.StringVar(&f.Exec, "exec", "", "shell `command` of the application, which runs only while this host is the primary")
	flags.StringVar(&f.HealthURL, "health-url", "", "`URL` at which the application answers when it is healthy")
	flags.DurationVar(&f.Interval, "interval", 250*time.Millisecond, "time between uploads, and a standby's polls")
	flags.DurationVar(&f.MaxLag, "max-lag", 0, "raise an alarm above this lag (default: the interval plus 5s)")
	flags.DurationVar(&f.Retention, "retention", 14*24*time.Hour, "how far back a restore can go; older epochs are deleted")
	flags.DurationVar(&f.FenceAfter, "fence-after", f.FenceAfter, "stop the application when it has neither the bucket nor a standby for this long, or never if 0; more also slows a failover")
	flags.DurationVar(&f.StopTimeout, "stop-timeout", host.DefaultStopTimeout, "time that the application gets between SIGTERM and SIGKILL")
	flags.DurationVar(&f.MaxPause, "max-pause", host.DefaultMaxPause, "for tests: time after which a paused application is killed")
	flags.Lookup("max-pause").Hidden = true
	flags.StringVar(&f.Listen, "listen", "", "`address` for /health, /primary, /sync and /metrics, such as 127.0.0.1:7481")
	flags.StringVar(&f.PeerAddress, "peer-address", "", "`host:port` at which the other hosts reach this one, or a range of ports (default: $HOLDFAST_PEER_ADDRESS, or each of its addresses)")
	flags.BoolVar(&f.Async, "async", false, "let commits wait for no standby, and take over even if that loses some; give it on every host")
	flags.StringArrayVar(&f.Patterns, "exclude", nil, "`pattern` of files to leave out, such as cache, storage/keys or '*.{log,tmp}', but no database; repeatable")
	flags.StringVar(&f.notifyFile, "notify", "", command.NotifyFileUsage)
	flags.StringVar(&f.tokenFile, "token-file", "", "`file` with the bearer token for /metrics and /sync; required unless --listen is on loopback")
}

func (f *sqliteFlags) serviceOptions(env command.Env, path, location string) (o sqlite.Options, err error) {
	f.MaxLag, f.FixedInterval = cmp.Or(f.MaxLag, f.Interval+host.LagMargin), f.given("interval")
	switch {
	case f.Interval < 10*time.Millisecond || f.Interval > time.Hour:
		return o, errors.New("--interval must be between 10ms and 1h")
	case f.MaxLag < f.Interval+time.Second:
		return o, errors.New("--max-lag must be at least 1s more than --interval")
	case f.Retention < time.Second || f.Retention > 876000*time.Hour:
		return o, errors.New("--retention must be between 1s and 876000h")
	case f.FenceAfter != 0 && (f.FenceAfter < failover.MinLease || f.FenceAfter > 876000*time.Hour || f.Exec == ""):
		return o, errors.New("--fence-after must be at least 5s, and needs --exec")
	case f.StopTimeout < 0 || f.StopTimeout > time.Hour:
		return o, errors.New("--stop-timeout must be between 0 and 1h")
	}
	f.SecretFiles = []string{f.tokenFile, f.notifyFile, f.identityFile}
	if f.FenceAfter > 0 { // a renewal of the lease must wait for neither the disk nor a CPU
		priority.LockProgram()
		f.Precede = priority.Precede
	}
	f.PeerAddress = cmp.Or(f.PeerAddress, env.Getenv("HOLDFAST_PEER_ADDRESS"))
	if err := f.checkPeerAddress(); err != nil {
		return o, err
	}
	if err := f.checkStandbyListen(); err != nil {
		return o, err
	}
	if err := f.checkHealthURL(); err != nil {
		return o, err
	}
	if f.Notify, err = command.LoadNotify(f.notifyFile); err != nil {
		return o, err
	}
	if problem := f.Notify.CheckHost(); problem != nil {
		return o, fmt.Errorf("%s: notify.%s: %w", f.notifyFile, problem.Key, *problem)
	}
	if f.tokenFile != "" {
		token, err := fileops.ReadLimited(f.tokenFile, fileops.SmallFileLimit)
		if err != nil {
			return o, fmt.Errorf("--token-file: %w", err)
		}
		f.Token = strings.TrimSpace(string(token))
		if f.Token == "" {
			return o, fmt.Errorf("%s is empty: write a token to it, for example with `openssl rand -hex 32`", f.tokenFile)
		}
	}
	return f.options(env, path, location)
}

func (f *sqliteFlags) checkHealthURL() error {
	if f.HealthURL == "" {
		return nil
	}
	if f.Exec == "" {
		return errors.New("--health-url needs --exec")
	}
	if u, err := url.Parse(f.HealthURL); err != nil || u.Scheme != "http" && u.Scheme != "https" || u.Hostname() == "" || u.User != nil {
		return errors.New("--health-url is not an HTTP URL without a password: write it like http://127.0.0.1:3000/up")
	}
	return nil
}

func (f *sqliteFlags) checkStandbyListen() error {
	if f.StandbyListen == "" {
		return nil
	}
	if address, err := net.ResolveTCPAddr("tcp", f.StandbyListen); err != nil || address.Port == 0 {
		return fmt.Errorf("--standby-listen %q is not the application's address: write it like :80", f.StandbyListen)
	}
	return nil
}

func (f *sqliteFlags) checkPeerAddress() error {
	if f.PeerAddress == "" {
		return nil
	}
	address := f.PeerAddress
	if _, err := link.ParseRange(address); err == nil {
		address = address[:strings.LastIndex(address, "-")]
	} else if !errors.Is(err, link.ErrNoRange) {
		return fmt.Errorf("--peer-address %q: %w; write it like 10.0.0.1:7482-7491", address, err)
	}
	u, err := url.Parse("http://" + address)
	if err == nil {
		_, err = strconv.ParseUint(u.Port(), 10, 16)
	}
	if err != nil || u.Host != address || u.Hostname() == "" || net.ParseIP(u.Hostname()).IsUnspecified() {
		return fmt.Errorf("--peer-address %q is not this host's own address and port: write it like 10.0.0.1:7481", f.PeerAddress)
	}
	return nil
}

func (f *sqliteFlags) options(env command.Env, path, location string) (o sqlite.Options, err error) {
	o = f.Options
	o.Path, o.Bucket = path, f.access.Options.Options
	o.Bucket.URL = location
	// An application's own messages to systemd would count as ours.
	o.Environ = slices.DeleteFunc(os.Environ(), func(entry string) bool { return strings.HasPrefix(entry, "NOTIFY_SOCKET=") })
	o.Stdin, o.Stdout, o.Stderr = env.Stdin, env.Stdout, env.Stderr
	o.Started = func() { go daemon.SdNotify(false, daemon.SdNotifyReady) } //nolint:errcheck // systemd reports a start that times out
	o.Log = slog.New(slog.NewTextHandler(env.Stderr, nil))
	o.Keys, err = f.keys()
	return o, err
}

// sqliteError gives an error of the sqlite packages its exit code.
func sqliteError(err error) error {
	is := func(target error) bool { return errors.Is(err, target) }
	switch {
	case slices.ContainsFunc([]error{errkind.ErrRefused, replica.ErrClaimLost}, is):
		return command.WithCode(command.ExitRefused, err)
	case slices.ContainsFunc([]error{replica.ErrDamaged, dbfile.ErrCorrupt, errkind.ErrIncomplete}, is):
		return command.WithCode(command.ExitBroken, err)
	case slices.ContainsFunc([]error{errkind.ErrInvalid, dbfile.ErrNotDatabase, replica.ErrEmpty, replica.ErrFormat, replica.ErrKey, bucket.ErrDenied, bucket.ErrNoBucket}, is):
		return command.WithCode(command.ExitUsage, err)
	case is(syscall.ENOSPC):
		return command.InfraError(fmt.Errorf("%w; free some disk space and try again", err))
	}
	return command.InfraError(err)
}
