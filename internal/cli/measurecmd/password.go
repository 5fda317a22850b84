package measurecmd

import (
	"context"
	"fmt"
	"os"

	"golang.org/x/term"

	"github.com/holdfast-db/holdfast/internal/cli/command"
)

// passwordPrompt returns a function that asks on the terminal once and remembers the answer.
// It returns nil without a terminal.
func passwordPrompt(ctx context.Context, env command.Env) func(user string) (string, error) {
	in, ok := env.Stdin.(*os.File)
	if !ok || !command.IsTerminal(in) || !command.IsTerminal(env.Stderr) {
		return nil
	}
	var known string
	return func(user string) (_ string, err error) {
		if known == "" {
			fmt.Fprintf(env.Stderr, "%sPassword for user %s: ", command.ClearLine, user)
			known, err = readPassword(ctx, int(in.Fd()))
			fmt.Fprintln(env.Stderr)
		}
		return known, err
	}
}

// readPassword turns the terminal's echo back on after Ctrl-C too.
func readPassword(ctx context.Context, fd int) (string, error) {
	state, err := term.GetState(fd)
	if err != nil {
		return "", fmt.Errorf("read the password: %w", err)
	}
	typed := make(chan []byte, 1)
	go func() {
		password, _ := term.ReadPassword(fd) // Ctrl-D gives an empty password, which the server refuses
		typed <- password
	}()
	select {
	case password := <-typed:
		return string(password), nil
	case <-ctx.Done():
		_ = term.Restore(fd, state)
		return "", ctx.Err()
	}
}
