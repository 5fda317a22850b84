// Package statefile stores a small value as JSON in a file that is replaced atomically.
//
// A caller that must not go on without the file uses Load and Save. One that can rebuild the value
// uses Restore and Keep, which log a failure.
package statefile

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"sync"

	"github.com/holdfast-db/holdfast/internal/sys/atomicfile"
)

// File is the file of a T. It is safe for concurrent use, and assumes that nobody else writes there.
type File[T any] struct {
	Path string
	// Format is the highest value of T's field "format" that this version reads. 0 checks nothing.
	Format int
	NoSync bool // see atomicfile.Options

	mu      sync.Mutex
	stored  []byte // the value that the file is known to hold; nil if there is none
	failing bool   // the last write failed
}

// Load returns the stored value, and whether the file exists. After an error the value is zero.
func (f *File[T]) Load() (value T, found bool, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.stored = nil
	text, err := os.ReadFile(f.Path)
	if errors.Is(err, fs.ErrNotExist) {
		return value, false, nil
	} else if err != nil {
		return value, true, err
	}
	var header struct{ Format int }
	if f.Format > 0 && json.Unmarshal(text, &header) == nil && header.Format > f.Format {
		return value, true, fmt.Errorf("%s was written by a newer version of holdfast: upgrade this node", f.Path)
	}
	var decoded T
	if err := json.Unmarshal(text, &decoded); err != nil {
		return value, true, fmt.Errorf("read %s: %w", f.Path, err)
	}
	f.stored, _ = json.Marshal(decoded) // without it, the next Save writes
	return decoded, true, nil
}

// Restore is Load for a file that counts as missing if it is damaged.
func (f *File[T]) Restore(log *slog.Logger) T {
	value, _, err := f.Load()
	if err != nil {
		log.Warn("ignoring a state file", "error", err)
	}
	return value
}

// Exists reports whether a value has been loaded or saved.
func (f *File[T]) Exists() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.stored != nil
}

// Save writes value. It does no I/O if the file is known to hold it.
func (f *File[T]) Save(value T) error {
	_, err := f.save(value)
	return err
}

// Keep is Save for a caller that tries again by calling it regularly. It logs the first failure of
// a series, and reports whether the file holds value.
func (f *File[T]) Keep(value T, log *slog.Logger) bool {
	wasFailing, err := f.save(value)
	if err != nil && !wasFailing {
		log.Warn("cannot save a state file; retrying", "error", err)
	}
	return err == nil
}

func (f *File[T]) save(value T) (wasFailing bool, err error) {
	text, err := json.Marshal(value)
	if err != nil {
		return false, fmt.Errorf("encode %s: %w", f.Path, err)
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if wasFailing = f.failing; !wasFailing && bytes.Equal(text, f.stored) { // a failed write may have replaced the file
		return false, nil
	}
	err = atomicfile.Options{NoSync: f.NoSync}.Write(f.Path, append(text, '\n'), 0o600)
	f.failing = err != nil
	if err == nil {
		f.stored = text
	}
	return wasFailing, err
}
