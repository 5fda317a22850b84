package instance

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/holdfast-db/holdfast/internal/node/instance/dircheck"
	"github.com/holdfast-db/holdfast/internal/node/instance/proc"
)

// checkNextStart says why Postgres would not start or a copy of its data directory would fail. Such errors
// do not keep the agent from starting, since its vote is needed. Without a data directory, it tries
// the settings on an empty server.
func checkNextStart(ctx context.Context, cfg envConfig, own Own) error {
	u, err := lookupUser(cfg.OSUser)
	if err != nil {
		return err
	}
	en := newEnv(ctx, cfg, u, nil)
	if en.major, en.minor, err = en.version(ctx); err != nil {
		return err
	}
	config := newPGConfig(en, own)
	config.shared.load(en)
	own, data := config.userConfig(), newDataDirectory(en, config)
	if data.hasUsableData() {
		running := 0
		if all := slices.DeleteFunc(proc.InDataDir(cfg.DataDir), func(p proc.Process) bool { return !p.IsPostmaster() }); len(all) > 0 {
			running = all[0].PID
		}
		if err := data.checkLayout(); err != nil {
			return err
		}
		return newStartProbe(en, nextStart(en, own), running).checkFiles(ctx, data, dircheck.BreaksCopy)
	}
	if len(own.Settings) == 0 {
		return nil
	}
	problems, err := runTrial(ctx, en, own, false)
	if len(problems) > 0 {
		return errors.New(strings.Join(problems, "; "))
	}
	return err
}

// checkFiles refuses a problem in the data directory that is at least that severe, and then probes a start.
func (p startProbe) checkFiles(ctx context.Context, data *dataDirectory, least dircheck.Severity) error {
	if f := data.scanData(true); f.Severity >= least {
		return errors.New(f.Text)
	}
	return cmp.Or(p.parseAndRun(ctx), checkEditedHBA(p.env))
}

// parseConfig has Postgres read its configuration files as it does at a start.
func (p startProbe) parseConfig(ctx context.Context) error {
	c := p.command(ctx, "postgres", "-C", "port", "-D", p.cfg.DataDir, "-c", "data_directory="+p.cfg.DataDir,
		"-c", "log_line_prefix=", "-c", "log_min_messages=warning", "-c", "log_destination=stderr", "-c", "lc_messages=C")
	var stderr strings.Builder
	c.Stderr = &stderr
	if err := run(c); err != nil {
		return errors.New(cmp.Or(fatalIn(stderr.String(), ""), lastLines(stderr.String(), 3), err.Error()))
	}
	return nil
}

// checkValues finds settings that parse, but fail a start or every login.
func (p startProbe) checkValues(c *confFiles) error {
	if n, reserved := c.integer("max_connections", 100), reservedConnections+c.integer("reserved_connections", 0); n <= reserved {
		return fmt.Errorf("max_connections is %d, but %d connections are reserved: raise it", n, reserved)
	}
	for _, setting := range []string{"shared_preload_libraries", "session_preload_libraries"} {
		for name := range strings.SplitSeq(c.values[setting], ",") {
			if name = strings.Trim(name, "\" \t"); name != "" && p.libraryMissing(name, c.values["dynamic_library_path"]) {
				return fmt.Errorf("%s names %q, which is not installed: install it or remove it from the setting", setting, name)
			}
		}
		if list := c.values[setting]; strings.Count(list, `"`) == 2 && strings.Contains(strings.Split(list, `"`)[1], ",") {
			return fmt.Errorf("%s names the single library %s: in ALTER SYSTEM, quote each name separately", setting, list)
		}
	}
	return nil
}

// libraryDirs are the places of $libdir relative to the installation prefix. pg_config, which
// knows, is often not installed.
var libraryDirs = []string{"lib", "lib/postgresql", "lib64", "lib64/pgsql", "lib64/postgresql"}

// libraryMissing searches as Postgres does. It reports false if $libdir is unknown.
func (p startProbe) libraryMissing(name, searchPath string) bool {
	prefix := filepath.Dir(filepath.Dir(resolveSymlinks(filepath.Join(p.cfg.BinDir, "postgres"))))
	i := slices.IndexFunc(libraryDirs, func(dir string) bool { return exists(filepath.Join(prefix, dir, "plpgsql.so")) })
	if i < 0 {
		return false
	}
	candidates := []string{name}
	for dir := range strings.SplitSeq(cmp.Or(searchPath, "$libdir"), ":") {
		candidates = append(candidates, dir+"/"+name)
	}
	for _, path := range candidates {
		if path = strings.Replace(path, "$libdir", filepath.Join(prefix, libraryDirs[i]), 1); !filepath.IsAbs(path) {
			path = filepath.Join(p.cfg.DataDir, path)
		}
		for _, suffix := range []string{"", ".so"} {
			if info, err := os.Stat(path + suffix); err == nil && !info.IsDir() {
				return false
			}
		}
	}
	return true
}
