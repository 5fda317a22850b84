package cli

import (
	"errors"
	"io"
	"os"

	"github.com/mattn/go-isatty"
)

// Env is what a command may know of the process it runs in.
type Env struct {
	Args    []string
	Stdin   io.Reader
	Stdout  io.Writer
	Stderr  io.Writer
	Getenv  func(string) string
	Version string
	Root    bool // effective uid 0
}

// errSilent ends a command whose output has already said everything.
var errSilent = errors.New("already reported")

// isTerminal reports whether stream is a terminal.
func isTerminal(stream any) bool {
	f, ok := stream.(*os.File)
	return ok && isatty.IsTerminal(f.Fd())
}
