package command

import (
	"context"
	"errors"
)

// Exit codes; ExitCodes explains them.
const (
	ExitOK          = 0
	ExitUsage       = 1
	ExitInfra       = 2
	ExitBroken      = 3
	ExitRefused     = 4
	ExitInterrupted = 130
)

var ExitCodes = []struct {
	Code    int
	Meaning string
}{
	{ExitOK, "Success. In the lab, every setup kept its durability promise."},
	{ExitUsage, "Invalid command line or configuration."},
	{ExitInfra, "The host, the network or the lab failed. The result is unknown."},
	{ExitBroken, "A durability promise was broken or a verification failed. Takes precedence over 2 and 130."},
	{ExitRefused, "A safety check refused the operation, or it was not confirmed."},
	{ExitInterrupted, "Interrupted by a signal, after cleaning up."},
}

// CodedError is an error with its exit code.
type CodedError struct {
	code int
	err  error
}

func (e *CodedError) Error() string { return e.err.Error() }
func (e *CodedError) Unwrap() error { return e.err }

// WithCode gives err an exit code; nil stays nil.
func WithCode(code int, err error) error {
	if err == nil {
		return nil
	}
	return &CodedError{code: code, err: err}
}

// InfraError marks a failure of the lab or of the machine.
func InfraError(err error) error { return WithCode(ExitInfra, err) }

// ExitCode returns the code that err carries. An error without one is a usage error.
func ExitCode(err error) int {
	var ce *CodedError
	switch {
	case err == nil:
		return ExitOK
	case errors.As(err, &ce):
		return ce.code
	case errors.Is(err, context.Canceled):
		return ExitInterrupted
	default:
		return ExitUsage
	}
}
