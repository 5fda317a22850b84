//go:build !linux

package priority

// Raise does nothing on this system.
func Raise(Neighbours) Levels { return Levels{} }

// Lower does nothing on this system.
func Lower(int, Level) {}

// Renice does nothing on this system.
func Renice(int) {}

// LockProgram does nothing on this system.
func LockProgram() {}
