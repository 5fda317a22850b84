package provecmd

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/lab"
	"github.com/holdfast-db/holdfast/internal/lab/result"
)

// selftestPass is what is remembered of the last selftest that passed.
type selftestPass struct {
	Version string `json:"version"`
	Build   string `json:"build"` // two builds may have one version
	At      string `json:"at"`
}

func selftestFile(env command.Env) string {
	dir := stateDir(env)
	if dir == "" {
		return ""
	}
	return filepath.Join(dir, "selftest.json")
}

// selftestNote says when the lab's own test last passed on this version, in this
// very build.
func selftestNote(env command.Env, study *config.Study, build string) string {
	if study.Name == result.StudySelftest {
		return "this run"
	}
	var p selftestPass
	data, err := os.ReadFile(selftestFile(env))
	if err != nil || json.Unmarshal(data, &p) != nil || p.Version != env.Version || p.Build != build {
		return "has not passed on this version here: run `holdfast lab run selftest`"
	}
	return "last passed on this version at " + p.At
}

// finishSelftest exits 0 when all liars were caught, 2 when one was not.
func finishSelftest(env command.Env, run *result.Run) error {
	_, missed := result.Selftest(run)
	if len(missed) > 0 {
		return command.InfraError(fmt.Errorf("the selftest failed: data loss in %s was not detected, so lab verdicts on this machine cannot be trusted", strings.Join(missed, " and ")))
	}
	if result.Exit(run) != result.Held {
		return verdictError(run)
	}
	if err := rememberSelftest(env, run.Environment[lab.BuildFact]); err != nil {
		fmt.Fprintf(env.Stderr, "holdfast: the selftest passed, but its result cannot be saved: %v\n", err)
	}
	return nil
}

func rememberSelftest(env command.Env, build string) error {
	name := selftestFile(env)
	if name == "" {
		return errors.New("no home directory")
	}
	if err := os.MkdirAll(filepath.Dir(name), 0o755); err != nil {
		return err
	}
	data, err := json.Marshal(selftestPass{Version: env.Version, Build: build, At: time.Now().UTC().Format(time.RFC3339)})
	if err != nil {
		return err
	}
	return os.WriteFile(name, append(data, '\n'), 0o644)
}
