package forward

import (
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/holdfast-db/holdfast/internal/cli/command"
)

// line is a command line without the program's name.
type line struct {
	path         string // such as "backup list"
	words        []string
	hasArguments bool
	member       string // the value of --member
}

// parseLine takes the arguments that cobra has left for cmd. Those of a placeholder may begin with a subcommand.
func parseLine(cmd *cobra.Command, words, args []string) *line {
	l := &line{path: pathOf(cmd), words: slices.Clone(words), hasArguments: len(args) > 0}
	if command.IsPlaceholder(cmd) && l.path == "proxy" {
		rest := &line{words: slices.Clone(args)}
		rest.take("--cluster")
		rest.take("--member")
		if len(rest.words) > 0 && !strings.HasPrefix(rest.words[0], "-") {
			l.path += " " + rest.words[0]
		}
	}
	return l
}

// find returns the index of a flag at or after from, or -1. Flags end at "--".
func (l *line) find(flag string, from int) int {
	for i := from; i < len(l.words) && l.words[i] != "--"; i++ {
		if name, _, _ := strings.Cut(l.words[i], "="); name == flag {
			return i
		}
	}
	return -1
}

func (l *line) has(flags ...string) bool {
	return slices.ContainsFunc(flags, func(flag string) bool { return l.find(flag, 0) >= 0 })
}

// valueAt returns the value of the flag at i, and the index after both.
func (l *line) valueAt(i int) (value string, end int) {
	if _, value, joined := strings.Cut(l.words[i], "="); joined || i+1 == len(l.words) {
		return value, i + 1
	}
	return l.words[i+1], i + 2
}

// take removes a flag, and returns its last value.
func (l *line) take(flag string) (value string, given bool) {
	for i := l.find(flag, 0); i >= 0; i = l.find(flag, i) {
		var end int
		value, end = l.valueAt(i)
		l.words, given = slices.Delete(l.words, i, end), true
	}
	return value, given
}

// rewrite replaces each value of a flag that names a file. "-" names a standard stream, and stays.
func (l *line) rewrite(flag string, change func(file string) (string, error)) error {
	for i := l.find(flag, 0); i >= 0; i = l.find(flag, i+1) {
		file, end := l.valueAt(i)
		if file == "-" || file == "" {
			continue
		}
		changed, err := change(file)
		if err != nil {
			return err
		}
		l.words = slices.Replace(l.words, i, end, flag, changed)
	}
	return nil
}

// add puts a flag after the others.
func (l *line) add(flag, value string) {
	end := slices.Index(l.words, "--")
	if end < 0 {
		end = len(l.words)
	}
	l.words = slices.Insert(l.words, end, flag, value)
}
