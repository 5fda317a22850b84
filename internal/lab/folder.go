package lab

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/sys/atomicfile"
	"github.com/holdfast-db/holdfast/internal/sys/filelock"
)

// ErrHoldsRun is returned for a folder that already holds a run.
var ErrHoldsRun = errors.New("contains a run")

// Vacant returns an error when dir holds a run: evidence is never overwritten.
func Vacant(dir string) error {
	_, err := os.Stat(filepath.Join(dir, "run.json"))
	switch {
	case err == nil:
		return fmt.Errorf("%s already %w: choose another folder with --out, or view it with `holdfast lab report %s`", dir, ErrHoldsRun, dir)
	case errors.Is(err, fs.ErrNotExist):
		return nil
	default:
		return fmt.Errorf("check the run folder: %w", err)
	}
}

// Create makes the run folder and its parts.
func Create(dir string) error {
	if err := Vacant(dir); err != nil {
		return err
	}
	return createParts(dir)
}

func createParts(dir string) error {
	for _, d := range []string{dir, filepath.Join(dir, "histories"), filepath.Join(dir, "logs")} {
		if err := os.MkdirAll(d, 0o755); err != nil {
			return fmt.Errorf("create the run folder: %w", err)
		}
	}
	return nil
}

// flagsFile keeps the place's flags, so that a resumed run goes to the same cluster.
const flagsFile = "flags.json"

// SaveFlags records the values of the place's flags in the run folder.
func SaveFlags(dir string, flags map[string]string) error {
	if len(flags) == 0 {
		return nil
	}
	data, err := json.Marshal(savedFlags{Schema: 1, Flags: flags})
	if err != nil {
		return err
	}
	return atomicfile.Write(filepath.Join(dir, flagsFile), append(data, '\n'), 0o644)
}

type savedFlags struct {
	Schema int               `json:"schema"`
	Flags  map[string]string `json:"flags"`
}

// SavedFlags returns what SaveFlags recorded, if anything.
func SavedFlags(dir string) (map[string]string, error) {
	name := filepath.Join(dir, flagsFile)
	var saved savedFlags
	data, err := config.ReadFile(name)
	if err == nil {
		err = json.Unmarshal(data, &saved)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("read %s: %w; delete it and give the run's flags again", name, err)
	}
	return saved.Flags, nil
}

// ErrRunning is returned for a folder in which a run is going on.
var ErrRunning = errors.New("is in use")

// Lock makes the folder this process's own until unlock, or until it ends.
func Lock(dir string) (unlock func(), err error) {
	f, err := filelock.TryFile(filepath.Join(dir, ".lock"), 0o644)
	if errors.Is(err, filelock.ErrLocked) {
		return nil, fmt.Errorf("%s %w by another process: wait for it, or interrupt it and then resume", dir, ErrRunning)
	} else if err != nil {
		return nil, fmt.Errorf("lock the run folder: %w", err)
	}
	return func() { _ = f.Close() }, nil
}
