//go:build !linux

package uncached

import (
	"errors"
	"os"
)

// Open opens a file for reading through the page cache.
func Open(path string) (*os.File, error) { return os.Open(path) }

func setDirect(*os.File, bool) error { return errors.ErrUnsupported }

// StartWriteback does nothing here.
func StartWriteback(*os.File) {}
