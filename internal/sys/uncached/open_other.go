//go:build !linux

package uncached

import "os"

// Open opens a file for reading through the page cache.
func Open(path string) (*os.File, error) { return os.Open(path) }
