package sqlite

import (
	"errors"
	"fmt"
)

// Errors that callers tell apart with errors.Is.
var (
	ErrRefused = errors.New("refused")       // a safety check failed
	ErrInvalid = errors.New("invalid input") // a path or an option is wrong
)

// classified is an error of a kind that does not show in its message.
type classified struct{ cause, kind error }

func (c classified) Error() string   { return c.cause.Error() }
func (c classified) Unwrap() []error { return []error{c.cause, c.kind} }

func refuse(format string, args ...any) error {
	return classified{fmt.Errorf(format, args...), ErrRefused}
}

func invalid(format string, args ...any) error {
	return classified{fmt.Errorf(format, args...), ErrInvalid}
}
