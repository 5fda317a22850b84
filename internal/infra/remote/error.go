package remote

import (
	"errors"
	"fmt"
	"strings"
)

// The reasons why a command did not run. An *Error wraps at most one.
var (
	ErrUnreachable = errors.New("cannot connect")
	ErrHostKey     = errors.New("the host key is not trusted")
	ErrLogin       = errors.New("login refused")
	ErrNoSudo      = errors.New("cannot become root")
)

// Error is a failure of ssh or of the remote program.
type Error struct {
	Target string
	Code   int    // the exit code
	Stderr string // its last 4 KiB
}

// Unwrap classifies the failure. ssh has one exit code for all of its own, so only its text tells them apart.
func (e *Error) Unwrap() error {
	switch {
	case e.Code == exitNoSudo:
		return ErrNoSudo
	case e.Code != exitSSH:
		return nil
	case strings.Contains(e.Stderr, "Host key verification failed"):
		return ErrHostKey
	case strings.Contains(e.Stderr, "Permission denied ("), strings.Contains(e.Stderr, "Too many authentication failures"):
		return ErrLogin
	}
	return ErrUnreachable
}

func (e *Error) Error() string {
	reason := e.Unwrap()
	detail := strings.TrimSuffix(e.Stderr[strings.LastIndexByte(e.Stderr, '\n')+1:], ".")
	next := fmt.Sprintf("check that `ssh %s` works", e.Target)
	switch {
	case reason == nil:
		return strings.TrimSuffix(fmt.Sprintf("%s: exit code %d: %s", e.Target, e.Code, e.Stderr), ": ")
	case errors.Is(reason, ErrNoSudo):
		next = "log in as root, or allow this user sudo without a password"
	case errors.Is(reason, ErrLogin):
		next = "check the user name and load your key with ssh-add, because holdfast never prompts"
	case errors.Is(reason, ErrHostKey) && strings.Contains(e.Stderr, "IDENTIFICATION HAS CHANGED"):
		detail, next = "it has changed", "if the server was reinstalled, remove the old key with `ssh-keygen -R` and verify the new one"
	case errors.Is(reason, ErrHostKey):
		detail, next = "it is not in known_hosts", fmt.Sprintf("run `ssh %s` once and verify the fingerprint", e.Target)
	}
	return fmt.Sprintf("%s: %v (%s); %s", e.Target, reason, detail, next)
}
