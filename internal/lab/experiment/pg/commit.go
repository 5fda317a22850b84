package pg

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/lab/experiment"
	"github.com/holdfast-db/holdfast/internal/lab/pgbench"
	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/lab/result"
	"github.com/holdfast-db/holdfast/internal/lab/setup"
	pgsetup "github.com/holdfast-db/holdfast/internal/lab/setup/pg"
)

const (
	commitSeconds = 20
	initDeadline  = 10 * time.Minute
	pgbenchJobs   = 2
)

// commit measures what a transaction costs, with the real pgbench: on the
// primary's host over its unix socket, or from the client's host over TCP.
type commit struct{}

func (commit) Name() string { return "commit" }
func (commit) About() string {
	return "measure commit latency and throughput with pgbench"
}
func (commit) NeedsDatabase() bool { return true }

func (commit) Keys() []string {
	return []string{"seconds", "clients", "workload", "protocol", "scale", "via", "rate", "flush_times", "archive", "script", "init"}
}

func (commit) Requires(_ config.Experiment, p experiment.Params) []place.Capability {
	if p["flush_times"] != nil {
		return []place.Capability{place.CanControlDisk}
	}
	return nil
}

func (commit) Groups(spec config.Experiment, on setup.Kind) []experiment.Params {
	if !isPostgres(on) {
		return nil
	}
	var gs []experiment.Params
	for _, f := range spec.FlushTimes {
		if on.BackupTool || slices.Contains(spec.Archive, false) || len(spec.Archive) == 0 {
			gs = append(gs, commitGroups(spec, f)...)
		}
		if !on.BackupTool && on.NewArchiving != nil && slices.Contains(spec.Archive, true) {
			for _, p := range commitGroups(spec, f) {
				p["archive"] = true
				gs = append(gs, p)
			}
		}
	}
	return gs
}

func commitGroups(spec config.Experiment, flushTimes float64) []experiment.Params {
	var gs []experiment.Params
	for _, c := range spec.Clients {
		p := experiment.Params{
			"clients": c, "seconds": experiment.OrDefault(spec.Seconds, commitSeconds), "workload": spec.Workload,
			"protocol": spec.Protocol, "scale": spec.Scale, "mode": "closed-loop",
		}
		if spec.Rate > 0 {
			p["mode"], p["rate"] = "open-loop", spec.Rate
		}
		if spec.Via != "socket" {
			p["via"] = spec.Via
		}
		if flushTimes != 1 {
			p["flush_times"] = flushTimes
		}
		addScript(p, spec)
		gs = append(gs, p)
	}
	return gs
}

func (commit) Estimate(spec config.Experiment, _ experiment.Params) time.Duration {
	return experiment.Seconds(experiment.OrDefault(spec.Seconds, commitSeconds) + settleBase + settlePerScale*float64(spec.Scale))
}

func (commit) Run(ctx context.Context, env experiment.Env) (cells []result.Cell, err error) {
	db, ok := env.System.(pgsetup.SQL)
	if !ok {
		return nil, fmt.Errorf("setup %s has no Postgres that pgbench could use", env.Kind.Name)
	}
	h, err := env.Primary()
	if err != nil {
		return nil, err
	}
	pg := db.Instance()
	if pg.PassFile == "" { // a pod, which loses its files when it is replaced
		pg.PassFile = path.Join(h.RunDir(), "pgpass")
		if err := h.Put(ctx, pg.PassFile, []byte(pg.PassLine()), 0o600); err != nil {
			return nil, err
		}
	}
	if err := fill(ctx, env, h, pg, env.Spec.Scale); err != nil {
		return nil, err
	}
	load, login, cfg, err := pgbenchRun(ctx, env, h, pg)
	if err != nil {
		return nil, err
	}
	if err := settle(ctx, env, pg); err != nil {
		return nil, err
	}
	if a, ok := env.System.(setup.Archiving); ok { // the preparation's WAL is not part of the load
		if err := setup.AwaitArchive(ctx, a); err != nil {
			return nil, err
		}
	}
	normal, err := slowFlush(ctx, h, env.Disk, env.Params)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, normal()) }()
	if err := warmUp(ctx, env, load, login, cfg); err != nil {
		return nil, err
	}
	env.Live(fmt.Sprintf("pgbench, %d clients, %d s", cfg.Clients, cfg.Seconds))
	m, err := startMeter(ctx, env, pg, time.Duration(cfg.Seconds)*time.Second)
	if err != nil {
		return nil, err
	}
	defer m.stop()
	o, err := observe(ctx, env, pg, h, cfg.Clients)
	if err != nil {
		return nil, err
	}
	out, err := runPgbench(ctx, env, load, login, cfg)
	if err := errors.Join(err, o.stop()); err != nil {
		return nil, err
	}
	res, err := pgbench.Read(cfg, out)
	if err != nil {
		return nil, err
	}
	cell, err := commitCell(res, out)
	if err != nil || cell.Verdict != result.Held {
		return []result.Cell{cell}, err
	}
	costs, err := m.metrics(ctx, res.Done)
	if err != nil {
		return nil, err
	}
	maps.Copy(cell.Metrics, costs)
	o.addTo(&cell)
	return []result.Cell{cell}, nil
}

// pgbenchRun is where pgbench runs, how it logs in, and what it is to do.
func pgbenchRun(ctx context.Context, env experiment.Env, primary place.Host, pg *pgsetup.Instance) (place.Host, []string, pgbench.Config, error) {
	clients := env.Params["clients"].(int)
	cfg := pgbench.Config{
		Script: env.Spec.Workload, Clients: clients, Jobs: min(clients, pgbenchJobs), Protocol: env.Spec.Protocol,
		Seconds: int(max(1, experiment.OrDefault(env.Spec.Seconds, commitSeconds))), Seed: env.Seed, Rate: env.Spec.Rate,
		LogPrefix: path.Join(primary.RunDir(), "pgbench-"+env.Key), Host: pg.SockDir, Port: pg.Port, User: pg.User, Database: "postgres",
	}
	h, login := primary, pg.ClientEnv()
	if env.Spec.Via == "tcp" {
		ledger, err := experiment.As[setup.Ledger](env)
		if err != nil {
			return nil, nil, cfg, err
		}
		e := ledger.Endpoint()
		if login, err = loginFrom(ctx, env.Client, e.Login); err != nil {
			return nil, nil, cfg, err
		}
		h = env.Client
		cfg.Host, _ = primaryTarget(e, primary)
		cfg.User, cfg.LogPrefix = e.Login.User, path.Join(h.RunDir(), "pgbench-"+env.Key)
	}
	if err := useScript(ctx, env, h, &cfg, env.Spec.Scale); err != nil {
		return nil, nil, cfg, err
	}
	return h, login, cfg, cfg.Validate()
}

// loginFrom lets programs on another host log in.
func loginFrom(ctx context.Context, h place.Host, login setup.Login) ([]string, error) {
	file := path.Join(h.RunDir(), "pgpass")
	if err := h.Put(ctx, file, fmt.Appendf(nil, "*:*:*:%s:%s\n", login.User, login.Password), 0o600); err != nil {
		return nil, err
	}
	return []string{"PGPASSFILE=" + file, "LC_ALL=C"}, nil
}

func commitCell(res *pgbench.Result, out pgbench.Output) (result.Cell, error) {
	c := result.Cell{Metrics: res.Metrics(), Verdict: result.Held}
	for _, s := range res.Seconds {
		c.Series = append(c.Series, result.Second{T: s.T, Acked: s.Done, Refused: s.Failed})
	}
	if !res.Valid() {
		c.Verdict, c.Why = result.Invalid, res.Why()
		if said := experiment.LastLines(out.Stderr, 3); said != "" && res.NotSteady == "" {
			c.Why += "; pgbench output: " + said
		}
		return c, nil
	}
	if s := res.Service; s != nil {
		c.Metrics["service_mean_ms"] = s.Mean() / 1000
		c.Metrics["service_p50_ms"] = float64(s.ValueAtQuantile(50)) / 1000
		c.Metrics["service_p99_ms"] = float64(s.ValueAtQuantile(99)) / 1000
	}
	var err error
	c.Histogram, err = res.EncodeHistogram()
	return c, err
}

// fill makes pgbench's tables or the study's, once for each deployment.
func fill(ctx context.Context, env experiment.Env, h place.Host, pg *pgsetup.Instance, scale int) error {
	if env.Spec.Init != "" {
		return runInit(ctx, env, h, pg, scale)
	}
	have, err := pg.QueryText(ctx, "SELECT (to_regclass('pgbench_branches') IS NOT NULL)::text")
	if err == nil && have == "true" {
		have, err = pg.QueryText(ctx, "SELECT count(*)::text FROM pgbench_branches")
		if err == nil && have == fmt.Sprint(scale) {
			return nil
		}
	}
	if err != nil {
		return err
	}
	env.Live(fmt.Sprintf("loading pgbench tables, scale %d", scale))
	ctx, cancel := env.Within(ctx, initDeadline)
	defer cancel()
	cfg := pgbench.Config{Host: pg.SockDir, Port: pg.Port, User: pg.User, Database: "postgres"}
	_, err = h.Run(ctx, place.Cmd{Path: path.Join(pg.BinDir, "pgbench"), Args: pgbench.InitArgs(cfg, scale), Env: pg.ClientEnv()})
	if err != nil {
		return fmt.Errorf("load pgbench tables: %w", err)
	}
	// Filled pages have no room for a new version of a row: the first updates go
	// elsewhere and touch the index, later ones do not. Age them to the latter.
	return pg.Exec(ctx, "UPDATE pgbench_accounts SET abalance = abalance WHERE aid % 8 = 0", "VACUUM ANALYZE pgbench_accounts")
}

// runPgbench runs it with the hard stop: -T alone does not end it on a server
// that hangs.
func runPgbench(ctx context.Context, env experiment.Env, h place.Host, login []string, cfg pgbench.Config) (out pgbench.Output, err error) {
	var stdout, stderr bytes.Buffer
	p, err := h.Start(ctx, place.Cmd{
		Path: path.Join(env.System.(pgsetup.SQL).Instance().BinDir, "pgbench"), Args: pgbench.Args(cfg), Env: login, Dir: h.RunDir(),
		Stdout: &stdout, Stderr: &stderr,
	})
	if err != nil {
		return out, fmt.Errorf("start pgbench: %w", err)
	}
	defer func() { err = errors.Join(err, removeLogs(ctx, h, cfg)) }()
	hard := time.NewTimer(env.Timeout(pgbench.Deadline(cfg)))
	defer hard.Stop()
	select {
	case <-p.Done():
	case <-hard.C:
		out.HardStopped, out.Hang = true, describeHang(ctx, env, cfg)
	case <-ctx.Done():
	}
	const sigkill = 9
	select {
	case <-p.Done():
	default:
		if err := p.Signal(sigkill); err != nil {
			return out, fmt.Errorf("stop pgbench: %w", err)
		}
	}
	werr := p.Wait()
	if ctx.Err() != nil {
		return out, context.Cause(ctx)
	}
	out.Exit = exitStatus(werr)
	out.Stdout, out.Stderr = stdout.String(), stderr.String()
	out.Logs, err = readLogs(ctx, h, cfg)
	return out, err
}

// exitStatus is the exit status in an error of Wait, -1 if a signal ended it.
func exitStatus(err error) int {
	if err == nil {
		return 0
	}
	if exit, ok := errors.AsType[*place.ExitError](err); ok {
		return exit.Code
	}
	return -1
}

func logNames(ctx context.Context, h place.Host, cfg pgbench.Config) ([]string, error) {
	if cfg.LogPrefix == "" {
		return nil, nil // it writes none
	}
	out, err := h.Run(ctx, place.Cmd{Path: "/bin/sh", Args: []string{"-c", `for f in "$1".*; do [ -e "$f" ] && echo "$f"; done; true`, "sh", cfg.LogPrefix}})
	if err != nil {
		return nil, fmt.Errorf("list pgbench's logs: %w", err)
	}
	return strings.FieldsFunc(string(out), func(r rune) bool { return r == '\n' }), nil
}

func readLogs(ctx context.Context, h place.Host, cfg pgbench.Config) ([]io.Reader, error) {
	names, err := logNames(ctx, h, cfg)
	if err != nil {
		return nil, err
	}
	var logs []io.Reader
	for _, n := range names {
		data, err := h.Get(ctx, n)
		if err != nil {
			return nil, fmt.Errorf("read pgbench's log: %w", err)
		}
		logs = append(logs, bytes.NewReader(data))
	}
	return logs, nil
}

func removeLogs(ctx context.Context, h place.Host, cfg pgbench.Config) error {
	names, err := logNames(context.WithoutCancel(ctx), h, cfg)
	if err != nil || len(names) == 0 {
		return err
	}
	_, err = h.Run(context.WithoutCancel(ctx), place.Cmd{Path: "/bin/rm", Args: append([]string{"-f"}, names...)})
	return err
}
