//go:build !linux

package priority

import (
	"context"
	"time"
)

// Raise does nothing on this system.
func Raise(Neighbours) Levels { return Levels{} }

// Lower does nothing on this system.
func Lower(int, Level) {}

// Lend does nothing on this system.
func Lend(int, bool) {}

// Renice does nothing on this system.
func Renice(int) {}

// LockProgram does nothing on this system.
func LockProgram() {}

// Precede does nothing on this system.
func Precede() (end func()) { return func() {} }

// Restrain does nothing on this system.
func Restrain(context.Context, int, time.Duration) bool { return false }

// Ordinary only runs work on this system.
func Ordinary(work func()) { work() }
