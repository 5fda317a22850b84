// Package errkind gives errors the kinds from which the command line takes its exit codes.
package errkind

import (
	"errors"
	"fmt"
)

// Errors that callers tell apart with errors.Is.
var (
	ErrRefused    = errors.New("refused")         // a safety check failed
	ErrInvalid    = errors.New("invalid input")   // a path or an option is wrong
	ErrIncomplete = errors.New("incomplete stop") // the bucket may lack commits of the application
)

// classified is an error of a kind that does not show in its message.
type classified struct{ cause, kind error }

func (c classified) Error() string   { return c.cause.Error() }
func (c classified) Unwrap() []error { return []error{c.cause, c.kind} }

// With returns cause, which errors.Is also matches with kind.
func With(cause, kind error) error { return classified{cause, kind} }

// Refuse returns an ErrRefused with this message.
func Refuse(format string, args ...any) error {
	return classified{fmt.Errorf(format, args...), ErrRefused}
}

// Invalid returns an ErrInvalid with this message.
func Invalid(format string, args ...any) error {
	return classified{fmt.Errorf(format, args...), ErrInvalid}
}
