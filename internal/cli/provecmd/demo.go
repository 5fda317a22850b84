//go:build linux

package provecmd

import (
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"runtime"
	"time"

	"github.com/spf13/cobra"

	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/demo"
	"github.com/holdfast-db/holdfast/internal/lab"
	"github.com/holdfast-db/holdfast/internal/lab/place/local"
	"github.com/holdfast-db/holdfast/internal/lab/result"
	"github.com/holdfast-db/holdfast/internal/postgres"
	"github.com/holdfast-db/holdfast/internal/provision/localcluster"
)

const demoHelp = `Compare one Postgres on a network volume, asynchronous replication and a holdfast cluster.
The demo measures commit latency, cuts the primary's power under load, and prints one table.
It runs on this machine with simulated disks and hosts, and takes about 3 minutes.

Power cuts need root, FUSE and network namespaces. Without them, the demo starts three local
nodes and kills the primary's processes instead.

The PostgreSQL server binaries must be installed; HOLDFAST_PG_BINDIR selects their directory.
For a cluster that keeps running, use "holdfast cluster demo".`

const demoNeedsPostgres = `the demo needs the PostgreSQL server binaries (version %d to %d), and found none.
  Debian, Ubuntu:    sudo apt-get install postgresql
  Fedora, RHEL:      sudo dnf install postgresql-server postgresql-contrib
                     export HOLDFAST_PG_BINDIR=/usr/bin
  Already installed: export HOLDFAST_PG_BINDIR=<directory of postgres and initdb>`

func newLabDemoCmd(env command.Env) *cobra.Command {
	var f labRunFlags
	var processKill bool
	cmd := &cobra.Command{
		Use:   "demo",
		Short: "Compare holdfast with plain Postgres through a simulated power cut",
		Long:  demoHelp,
		Example: "  sudo holdfast demo\n" +
			"  holdfast demo --process-kill --out my-run",
		RunE: func(cmd *cobra.Command, _ []string) error { return labDemo(cmd, env, f, processKill) },
	}
	cmd.Flags().StringVar(&f.out, "out", "", "write results to this `directory` (default holdfast-runs/demo-TIME)")
	cmd.Flags().BoolVar(&processKill, "process-kill", false, "kill the primary of a local cluster, even if power cuts are possible")
	cmd.Flags().BoolVar(&f.asJSON, "json", false, "print run.json instead of the summary")
	return cmd
}

func labDemo(cmd *cobra.Command, env command.Env, f labRunFlags, processKill bool) error {
	study, err := lab.LoadStudy(result.StudyDemo)
	if err != nil {
		return err
	}
	chosen := env.Getenv("HOLDFAST_PG_BINDIR")
	binDir, err := postgres.FindBinDir(chosen)
	if err != nil && chosen != "" {
		return command.InfraError(fmt.Errorf("HOLDFAST_PG_BINDIR: %w", err))
	} else if err != nil {
		return command.InfraError(fmt.Errorf(demoNeedsPostgres, postgres.MinMajor, postgres.MaxMajor))
	}
	self, err := os.Executable()
	if err == nil && !cmd.Flags().Changed("out") {
		f.out, err = demo.NewDir("holdfast-runs", time.Now())
	}
	if err != nil {
		return command.InfraError(err)
	}
	unlock, err := claimDemoDir(f.out)
	if err != nil {
		return err
	}
	defer unlock()
	if !processKill {
		plan, err := lab.NewPlan(study, 0, local.Capabilities())
		if err != nil {
			return command.InfraError(err)
		}
		if err := local.Preflight(local.Options{Binary: self, Space: plan.Needs(nil).Space}); err != nil {
			fmt.Fprintf(env.Stderr, "Cannot simulate power cuts here, so this demo kills processes instead.\n  %v\n", err)
			processKill = true
		}
	}
	p := quietProgress{command.NewProgress(env.Stderr)}
	stop := func() {}
	if p.Terminal { // elsewhere the lines would stay, and the demo must fit a screen
		stop = p.KeepAlive(command.LongestSilence)
	}
	var run *result.Run
	if processKill {
		run, err = demoProcessKill(cmd, env, binDir, f.out, p)
	} else {
		run, err = demoPowerCut(cmd, env, study, f, p)
	}
	stop()
	p.Done()
	return finishDemo(cmd, env, run, err, f)
}

// claimDemoDir creates and locks the run directory.
func claimDemoDir(dir string) (unlock func(), err error) {
	if err := command.CheckDir("--out", dir); err != nil {
		return nil, err
	}
	if err := lab.Create(dir); errors.Is(err, lab.ErrHoldsRun) {
		return nil, command.WithCode(command.ExitRefused, err)
	} else if err != nil {
		return nil, command.InfraError(err)
	}
	unlock, err = lab.Lock(dir)
	return unlock, command.WithCode(command.ExitRefused, err)
}

// quietProgress shows the live line and drops the line per cell.
type quietProgress struct{ *command.Progress }

func (quietProgress) Step(string) {}

func demoPowerCut(cmd *cobra.Command, env command.Env, study *config.Study, f labRunFlags, p quietProgress) (*result.Run, error) {
	seed := rand.Uint64() >> 32
	runner, err := newRunner(env, study, seed, f, p)
	if err != nil {
		return nil, err
	}
	fmt.Fprintln(env.Stderr, "Measuring three Postgres setups and cutting their power (about 3 minutes).")
	runner.Command, runner.Budget = labCommand(study.Name, seed, f), demo.Budget
	runner.AfterCell = func(done, total int) {
		if !p.Terminal && done < total && done%max(total/4, 1) == 0 {
			p.Progress.Step(fmt.Sprintf("  %d of up to %d measurements done", done, total))
		}
	}
	return runner.Run(cmd.Context())
}

func demoProcessKill(cmd *cobra.Command, env command.Env, binDir, out string, p quietProgress) (*result.Run, error) {
	fmt.Fprintln(env.Stderr, "Starting three local nodes and killing the primary under a logged write load (about 1 minute).")
	facts := local.Environment(cmd.Context(), binDir, "")
	maps.Copy(facts, lab.BuildFacts(env.Version))
	facts["go"] = runtime.Version()
	facts["place"] = "three nodes on this machine's loopback address, sharing its disk"
	delete(facts, "filesystem") // describes the simulated disks
	kill := demo.ProcessKill{
		Dir: out, Environment: facts, Progress: p,
		Cluster: localcluster.Options{BinDir: binDir, RuntimeDir: env.Getenv("XDG_RUNTIME_DIR")},
	}
	return kill.Run(cmd.Context())
}

// finishDemo prints whatever was measured. A broken promise outranks any other failure.
func finishDemo(cmd *cobra.Command, env command.Env, run *result.Run, failed error, f labRunFlags) error {
	if run != nil && len(run.Cells) > 0 {
		lab.Conclude(run)
		failed = errors.Join(failed, writeReport(f.out, run))
		failed = errors.Join(failed, printAnswer(env, f.out, run, f))
		if !f.asJSON {
			fmt.Fprintf(env.Stdout, "Full text: holdfast lab report %s\nReport:    %s\n", f.out, filepath.Join(f.out, "report.html"))
		}
		if result.Exit(run) == result.Broken {
			return command.WithCode(command.ExitBroken, errors.Join(verdictError(run), failed))
		}
	}
	switch {
	case failed != nil && cmd.Context().Err() != nil:
		return command.WithCode(command.ExitInterrupted, errors.New("the demo was interrupted"))
	case failed != nil:
		return command.InfraError(failed)
	case demo.Succeeded(run):
		return nil
	}
	return verdictError(run)
}
