//go:build !linux

package pagecheck

import "os"

func openUncached(path string) (*os.File, error) { return os.Open(path) }
