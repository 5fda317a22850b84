// Package compat checks that what the releases stored still opens, that their output
// keeps its fields, and that their clusters upgrade node by node.
package compat

import (
	"bufio"
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/lab"
	"github.com/holdfast-db/holdfast/internal/lab/result"
	"github.com/holdfast-db/holdfast/internal/testutil/released"
	"github.com/holdfast-db/holdfast/internal/testutil/testbin"
)

func holdfast(t *testing.T, args ...string) []byte {
	t.Helper()
	return output(t, exec.Command(testbin.Build(t), args...))
}

func output(t *testing.T, cmd *exec.Cmd) []byte {
	t.Helper()
	var stderr strings.Builder
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("%s: %v\n%s%s", cmd, err, out, stderr.String())
	}
	return out
}

// missing returns the fields of a released file that got lacks, and its values that got
// lacks at the paths that match pinned.
func missing(t *testing.T, r released.Release, file string, got []byte, pinned string) []string {
	t.Helper()
	re := regexp.MustCompile(pinned)
	have := released.Leaves("", got, re)
	return slices.DeleteFunc(released.Leaves("", r.Read(t, file), re), func(l string) bool { return slices.Contains(have, l) })
}

func TestJSONOutput(t *testing.T) { released.Each(t, testJSONOutput) }

// jsonOutput is a command's stored JSON. The values at the paths that match pinned must stay.
type jsonOutput struct {
	file, pinned string
	args         []string
}

// offlineOutputs lists the commands that need no cluster.
func offlineOutputs(nodeYAML string) []jsonOutput {
	return []jsonOutput{
		{"output/config.json", ".", []string{"config", "show", "--config", nodeYAML}},
		{"output/dsn.json", "^$", []string{"dsn", "--config", nodeYAML}},
		{"output/dsn-proxy.json", "^$", []string{"dsn", "--config", nodeYAML, "--proxy=127.0.0.1:6432"}},
		{"output/version.json", "^$", []string{"version"}},
		{"output/lab-list.json", "name$", []string{"lab", "list"}},
	}
}

func testJSONOutput(t *testing.T, r released.Release) {
	report := jsonOutput{"run/run.json", "cells.*(metrics|params|verdict|setup|ids)", []string{"lab", "report", released.First.Copy(t, "run")}}
	for _, c := range append(offlineOutputs(r.Copy(t, "node.yaml")), report) {
		if !r.Has(c.file) {
			continue
		}
		if m := missing(t, r, c.file, holdfast(t, append(c.args, "--json")...), c.pinned); len(m) > 0 {
			t.Errorf("%v no longer prints %v", c.args, m)
		}
	}
}

func TestRunFolder(t *testing.T) {
	dir := released.First.Copy(t, "run")
	holdfast(t, "lab", "recheck", dir) // fails unless the histories still give the stored figures
	holdfast(t, "lab", "compare", dir, dir)
	holdfast(t, "lab", "report", dir, "--html", filepath.Join(dir, "report.html"))
	var run result.Run
	if err := json.Unmarshal(holdfast(t, "lab", "report", dir, "--json"), &run); err != nil {
		t.Fatal(err)
	}
	if m := run.Cells[2].Metrics; m["acked"] != 165 || m["lost"] != 10 {
		t.Errorf("pg-async lost %v of %v writes, want 10 of 165", m["lost"], m["acked"])
	}
}

func TestSimdiskBacking(t *testing.T) {
	if testing.Short() || os.Geteuid() != 0 {
		t.Skip("mounts a disk, which needs root")
	}
	mount := t.TempDir()
	cmd := exec.Command(testbin.Build(t), "simdisk", "--disk", "null", released.First.Copy(t, "simdisk"), mount)
	cmd.Stderr = t.Output()
	stdout, err := cmd.StdoutPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = cmd.Process.Signal(os.Interrupt)
		_ = cmd.Wait()
	})
	for lines := bufio.NewScanner(stdout); lines.Scan(); {
		if strings.Contains(lines.Text(), "ready") {
			break
		}
	}
	if b, err := os.ReadFile(filepath.Join(mount, "link")); err != nil || string(b) != "flushed\n" {
		t.Errorf("read %q, %v", b, err)
	}
}

func TestStudies(t *testing.T) {
	paths, _ := filepath.Glob(filepath.Join(released.First.Copy(t, "studies"), "*.yaml"))
	if len(paths) == 0 {
		t.Fatal("no released studies")
	}
	for _, path := range paths {
		name := "studies/" + filepath.Base(path)
		s, err := config.ParseStudy(name, released.First.Read(t, name))
		if err == nil {
			err = lab.Check(s)
		}
		if err != nil {
			t.Error(err)
		}
	}
}
