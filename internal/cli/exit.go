package cli

import (
	"context"
	"errors"
)

// Exit codes; exitCodes explains them.
const (
	exitOK          = 0
	exitUsage       = 1
	exitInfra       = 2
	exitBroken      = 3
	exitRefused     = 4
	exitInterrupted = 130
)

var exitCodes = []struct {
	code    int
	meaning string
}{
	{exitOK, "Success. In the lab, every setup kept its durability promise."},
	{exitUsage, "Invalid command line or configuration."},
	{exitInfra, "The host, the network or the lab failed. The result is unknown."},
	{exitBroken, "A durability promise was broken or a verification failed. Takes precedence over 2 and 130."},
	{exitRefused, "A safety check refused the operation, or it was not confirmed."},
	{exitInterrupted, "Interrupted by a signal, after cleaning up."},
}

// codedError is an error with its exit code.
type codedError struct {
	code int
	err  error
}

func (e *codedError) Error() string { return e.err.Error() }
func (e *codedError) Unwrap() error { return e.err }

// withCode gives err an exit code; nil stays nil.
func withCode(code int, err error) error {
	if err == nil {
		return nil
	}
	return &codedError{code: code, err: err}
}

// infraError marks a failure of the lab or of the machine.
func infraError(err error) error { return withCode(exitInfra, err) }

func exitCode(err error) int {
	var ce *codedError
	switch {
	case err == nil:
		return exitOK
	case errors.As(err, &ce):
		return ce.code
	case errors.Is(err, context.Canceled):
		return exitInterrupted
	default:
		return exitUsage
	}
}
