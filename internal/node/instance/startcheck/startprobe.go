// Package startcheck finds out whether Postgres would start on this host, and leaves a running server
// alone.
package startcheck

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/holdfast-db/holdfast/internal/node/instance/pgconf"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgenv"
	"github.com/holdfast-db/holdfast/internal/node/instance/postmaster"
	"github.com/holdfast-db/holdfast/internal/postgres"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/sys/childproc"
	"github.com/holdfast-db/holdfast/internal/sys/fileops"
	"github.com/holdfast-db/holdfast/internal/sys/hostmemory"
	"github.com/holdfast-db/holdfast/internal/sys/priority"
)

// Probe finds out whether Postgres would start on this host with a configuration, and leaves
// the real server alone. It runs a postmaster on a scratch directory that has the real control file
// and no data. That postmaster cross-checks the settings, loads the libraries, sets up TLS and
// allocates shared memory. Its last step before it would fork any process is to read pg_hba.conf,
// which is empty, so it exits there.
type Probe struct {
	*pgenv.Env
	conf *pgconf.Parsed
	// running is the process ID of the real postmaster, whose memory a restart frees; or 0.
	running int
	// Light leaves out the buffer pool. It is for repeating a probe that has passed.
	Light bool
}

// NewProbe prepares a probe of conf. running is the process ID of the real postmaster, or 0.
func NewProbe(en *pgenv.Env, conf *pgconf.Parsed, running int) Probe {
	return Probe{Env: en, conf: conf, running: running}
}

const probeStartTimeout = 30 * time.Second

// probeDirs are what a postmaster and the contrib modules expect before recovery begins.
var probeDirs = []string{"global", "pg_notify", "pg_dynshmem", "pg_stat", "pg_stat_tmp", "pg_wal"}

// fileSettings name files that Postgres opens at a start, relative to the data directory.
var fileSettings = []string{"ssl_crl_file", "ssl_crl_dir", "ssl_dh_params_file"}

var probePassed = regexp.MustCompile(`configuration file ".*/probe_hba\.conf" contains no entries`)

// ErrProbeFailed marks a probe that could not be made, as opposed to one that Postgres failed.
var ErrProbeFailed = errors.New("cannot check whether Postgres would start")

// Run returns why Postgres would not start, or nil.
func (p Probe) Run(ctx context.Context) error {
	if err := p.CheckWithoutServer(); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, probeStartTimeout)
	defer cancel()
	dir, err := p.prepare()
	defer func() { _ = p.User.As(func() error { return os.RemoveAll(dir) }) }()
	if err != nil {
		return fmt.Errorf("%w: %w", ErrProbeFailed, err)
	}
	extra := []string{"-c", "shared_buffers=16MB", "-c", "huge_pages=off"}
	host := hostmemory.Read(os.DirFS("/"), p.running, p.hugePageSize())
	need := p.sharedMemory(ctx, dir)
	if err := host.Check(need, p.needsHugePages()); err != nil {
		return err
	}
	if !p.Light && !host.Reserves() { // otherwise the probe would compete with the real server
		extra = nil
	}
	cmd := p.postgres(ctx, dir, extra...)
	var log strings.Builder
	cmd.Stderr = &log
	exit := childproc.Run(cmd, startExpendable)
	switch {
	case probePassed.MatchString(log.String()):
		return nil
	case ctx.Err() != nil || cmd.ProcessState == nil:
		return fmt.Errorf("%w: %w", ErrProbeFailed, cmp.Or(context.Cause(ctx), exit))
	}
	why := cmp.Or(probeError(log.String()), fmt.Sprint(exit))
	return errors.New("Postgres would not start: " + strings.ReplaceAll(why, dir, p.DataDir)) //nolint:staticcheck // a name
}

// CheckWithoutServer makes the checks that start no process.
func (p Probe) CheckWithoutServer() error { return cmp.Or(p.checkValues(p.conf), p.checkSlots()) }

// startExpendable starts a process that may exhaust memory. The kernel kills it before the real server.
func startExpendable(c *exec.Cmd) error {
	if err := priority.Start(c); err != nil {
		return err
	}
	_ = os.WriteFile(fmt.Sprintf("/proc/%d/oom_score_adj", c.Process.Pid), []byte("1000"), 0)
	return nil
}

// ParseAndRun first has Postgres parse the real files, which finds missing includes and names the line
// of an error.
func (p Probe) ParseAndRun(ctx context.Context) error {
	if program := filepath.Join(p.BinDir, "postgres"); !fileops.Exists(program) {
		return fmt.Errorf("PostgreSQL %d was uninstalled, and %s is missing: %s", p.Major, program, postgres.InstallAdvice(p.Major))
	}
	if err := p.parseConfig(ctx); err != nil {
		return err
	}
	return p.Run(ctx)
}

// Digest changes with the configuration, the postgres program and the files that settings name.
func (p Probe) Digest() string {
	text := string(p.conf.Digest.Sum(nil))
	paths := []string{filepath.Join(p.BinDir, "postgres")}
	for _, name := range fileSettings {
		paths = append(paths, p.conf.Path(name, p.DataDir))
	}
	for _, path := range paths {
		if info, err := os.Stat(path); err == nil {
			text += fmt.Sprint(path, info.ModTime(), info.Mode())
		}
	}
	return text
}

// scratchPosition is a place in the probe's merged configuration file, which the user cannot see.
var scratchPosition = regexp.MustCompile(`(FATAL|LOG):  |;? ?configuration file "[^"]*" contains errors;? ?| in file "[^"]*" line \d+`)

func probeError(log string) string {
	return scratchPosition.ReplaceAllString(cmp.Or(postmaster.FatalIn(log, ""), pgenv.LastLines(log, 2)), "")
}

// prepare creates the scratch directory.
func (p Probe) prepare() (dir string, err error) {
	parent := p.RunDir
	if !fileops.Exists(parent) { // no agent has run since the host booted
		parent = ""
	}
	err = p.User.As(func() error {
		if dir, err = os.MkdirTemp(parent, "start-probe-"); err != nil {
			return err
		}
		files := map[string][]byte{"postgresql.conf": []byte(p.conf.Merged.String()), "probe_hba.conf": nil}
		for _, name := range []string{"PG_VERSION", "global/pg_control"} {
			if files[name], err = os.ReadFile(filepath.Join(p.DataDir, name)); err != nil {
				return err
			}
		}
		for _, name := range probeDirs {
			err = errors.Join(err, os.Mkdir(filepath.Join(dir, name), 0o700))
		}
		for name, content := range files {
			err = errors.Join(err, os.WriteFile(filepath.Join(dir, name), content, 0o600))
		}
		return err
	})
	return dir, err
}

// postgres prepares a postmaster with the options of a managed start, but without TCP or any
// file of the real server to write to.
func (p Probe) postgres(ctx context.Context, dir string, first ...string) *exec.Cmd {
	options := map[string]string{}
	for name, value := range pgconf.CommandLineSettings {
		options[name] = value(p.Env)
	}
	if !fileops.Exists(options["ssl_key_file"]) {
		options["ssl"] = "off"
	}
	for _, name := range fileSettings {
		if path := p.conf.Path(name, p.DataDir); path != "" {
			options[name] = path
		}
	}
	hba := filepath.Join(dir, "probe_hba.conf")
	maps.Copy(options, map[string]string{
		"data_directory": dir, "hba_file": hba, "ident_file": hba, "external_pid_file": filepath.Join(dir, "external.pid"),
		"listen_addresses": "", "port": "5432", "unix_socket_directories": ".", "cluster_name": "start-probe",
		"log_line_prefix": "", "log_min_messages": "warning", "log_error_verbosity": "default", "lc_messages": "C",
	})
	args := slices.Concat(first, []string{"-D", dir}, pgconf.LimitsFor(p.Env, p.conf).Args())
	for name, value := range options {
		args = append(args, "-c", name+"="+value)
	}
	cmd := p.Command(ctx, "postgres", args...)
	cmd.SysProcAttr.Pdeathsig = syscall.SIGTERM // SIGKILL would leak shared memory
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) }
	return cmd
}

// sharedMemory returns the bytes of shared memory that the configuration needs, or 0 if Postgres
// rejects it. Before version 15 it counts only the buffer pool.
func (p Probe) sharedMemory(ctx context.Context, dir string) int64 {
	name, unit := "shared_memory_size", int64(1<<20)
	if p.Major < 15 {
		name, unit = "shared_buffers", wal.PageSize
	}
	out, _ := p.Output(p.postgres(ctx, dir, "-C", name)) // the probe itself reports the error
	n, _ := strconv.ParseInt(strings.TrimSpace(string(out)), 10, 64)
	return n * unit
}

func (p Probe) needsHugePages() bool {
	return pgconf.CanonicalBool(p.conf.Values["huge_pages"]) == "on"
}

// hugePageSize returns huge_page_size in kB, or 0 for the kernel's default.
func (p Probe) hugePageSize() int64 {
	text := strings.TrimSpace(p.conf.Values["huge_page_size"])
	unit := strings.TrimLeft(text, "0123456789")
	n, _ := strconv.ParseInt(strings.TrimSuffix(text, unit), 10, 64)
	return n * map[string]int64{"": 1, "kB": 1, "MB": 1 << 10, "GB": 1 << 20}[strings.TrimSpace(unit)]
}

// slotDatabaseOffset is where a slot's state file has the OID of its database, which is 0 for a
// physical slot (ReplicationSlotOnDisk in PostgreSQL's slot.c).
const slotDatabaseOffset = 16 + 64

// checkSlots makes the checks with which recovery restores the replication slots.
func (p Probe) checkSlots() error {
	var slots, logical []string
	_ = p.User.As(func() error {
		dir := filepath.Join(p.DataDir, "pg_replslot")
		entries, err := os.ReadDir(dir)
		for _, e := range entries {
			state, _ := os.ReadFile(filepath.Join(dir, e.Name(), "state"))
			// A start drops what is being removed, or was temporary.
			if len(state) < slotDatabaseOffset+8 || strings.HasSuffix(e.Name(), ".tmp") || binary.NativeEndian.Uint32(state[slotDatabaseOffset+4:]) != 0 {
				continue
			}
			slots = append(slots, e.Name())
			if binary.NativeEndian.Uint32(state[slotDatabaseOffset:]) != 0 {
				logical = append(logical, e.Name())
			}
		}
		return err
	})
	if most := p.conf.Integer("max_replication_slots", 10); len(slots) > most {
		return fmt.Errorf("max_replication_slots is %d, but %d slots exist: raise it or drop slots", most, len(slots))
	}
	decodes := p.Major >= postgres.AutoLogicalMajor || strings.EqualFold(p.conf.Values["wal_level"], "logical")
	if len(logical) > 0 && !decodes {
		return fmt.Errorf("wal_level is not logical, but the logical replication slot %s exists: set wal_level=logical or drop the slot", logical[0])
	}
	return nil
}
