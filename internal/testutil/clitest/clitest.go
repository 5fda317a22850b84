// Package clitest runs one group of commands in a test.
package clitest

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"github.com/holdfast-db/holdfast/internal/cli/cmdtree"
	"github.com/holdfast-db/holdfast/internal/cli/command"
)

// OneNode writes the file of a node whose runtime directory is dir.
func OneNode(t *testing.T) (dir, file string) {
	t.Helper()
	dir = t.TempDir()
	file = filepath.Join(dir, "node.yaml")
	text := "cluster: orders\nnode: b\nstate: " + dir + "/state\nrun: " + dir + "\nidentity: " + dir + "/etc\npostgres:\n  data: " + dir + "-pg\nmembers:\n" +
		"  - {name: b, address: \"10.0.0.2:7400\", postgres: \"10.0.0.2:5432\"}\n"
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return dir, file
}

// Group is the function Commands of a group's package.
type Group func(command.Env) []*cobra.Command

// Run is cli.Run with only this group's commands.
func Run(ctx context.Context, group Group, env command.Env) int {
	return cmdtree.Run(ctx, env, cmdtree.New(env, cmdtree.Group{ID: "test", Title: "Commands:", Commands: group(env)}))
}

// Capture runs a command in the test's own environment.
func Capture(ctx context.Context, group Group, stdin string, args ...string) (code int, stdout, stderr string) {
	var out, errs strings.Builder
	code = Run(ctx, group, command.Env{Args: args, Stdin: strings.NewReader(stdin), Stdout: &out, Stderr: &errs, Getenv: os.Getenv, Version: "test", Root: os.Geteuid() == 0})
	return code, out.String(), errs.String()
}

// Line runs a command line with an empty environment.
func Line(t *testing.T, group Group, line string) (code int, stdout, stderr string) {
	var out, errs strings.Builder
	code = Run(t.Context(), group, command.Env{Args: strings.Fields(line), Stdin: strings.NewReader(""), Stdout: &out, Stderr: &errs, Getenv: func(string) string { return "" }})
	return code, out.String(), errs.String()
}
