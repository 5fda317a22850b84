package hetzner

import (
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"

	"github.com/holdfast-db/holdfast/internal/sys/filelock"
)

var runID = regexp.MustCompile(`^[0-9a-f]{12}$`)

// projectFile holds Client.project. It is written once the directory is locked.
const projectFile = "project-v1"

// runDir holds a run's ssh keys. The run locks it, so one that can be locked
// belongs to a run of this user that has died.
type runDir struct {
	id, path string
	lock     *os.File
}

func newRunDir(parent, project string) (*runDir, error) {
	id := hex.EncodeToString(randomBytes(6))
	if err := os.MkdirAll(filepath.Join(parent, id), 0o700); err != nil {
		return nil, fmt.Errorf("create the directory for the run's ssh keys: %w", err)
	}
	d, err := lockRunDir(parent, id)
	if err != nil {
		return nil, err
	}
	if err := os.WriteFile(d.file(projectFile), []byte(project), 0o600); err != nil {
		return nil, errors.Join(err, d.release(true))
	}
	return d, nil
}

// lockRunDir fails with fs.ErrNotExist for an unknown run and filelock.ErrLocked for a live one.
func lockRunDir(parent, id string) (*runDir, error) {
	d := &runDir{id: id, path: filepath.Join(parent, id)}
	var err error
	if d.lock, err = filelock.TryFile(d.file("lock"), 0o600); err != nil {
		return nil, err
	}
	return d, nil
}

func (d *runDir) file(name string) string { return filepath.Join(d.path, name) }

// release unlocks the directory. It must stay as long as the run has resources.
func (d *runDir) release(remove bool) (err error) {
	if remove {
		err = os.RemoveAll(d.path)
	}
	return errors.Join(err, filelock.Unlock(d.lock), d.lock.Close())
}

// localRuns returns the ids of the runs that used the given project.
func localRuns(parent, project string) []string {
	entries, _ := os.ReadDir(parent) // absent before the first run
	var ids []string
	for _, e := range entries {
		if data, _ := os.ReadFile(filepath.Join(parent, e.Name(), projectFile)); string(data) == project && runID.MatchString(e.Name()) {
			ids = append(ids, e.Name())
		}
	}
	return ids
}

func randomBytes(n int) []byte {
	b := make([]byte, n)
	_, _ = rand.Read(b) // never fails
	return b
}
