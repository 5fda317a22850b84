//go:build mutations

package mutation

import "os"

var chosen = os.Getenv(Env)

// Choose activates a bug in this process until undo is called. No code that has it may be running.
func Choose(m Mutation) (undo func()) {
	chosen = string(m)
	return func() { chosen = "" }
}
