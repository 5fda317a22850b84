package commitlog

import (
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/holdfast-db/holdfast/internal/sys/atomicfile"
)

const (
	ticketFile    = "session.json"
	ticketVersion = version
)

// Ticket lets a standby that has restarted continue its log without the bucket.
type Ticket struct {
	Version   int      `json:"version"`
	Addresses []string `json:"addresses"` // of the primary
	Key       string   `json:"key"`
	Log       string   `json:"log"`
	Secret    string   `json:"secret"`
}

// Save puts the ticket beside the log in dir.
func (t Ticket) Save(dir string) error {
	t.Version = ticketVersion
	data, err := json.Marshal(t)
	if err != nil {
		return err
	}
	return atomicfile.Write(filepath.Join(dir, ticketFile), data, 0o600)
}

// ReadTicket reports false if dir has none that this release can use.
func ReadTicket(dir string) (t Ticket, found bool) {
	data, _ := os.ReadFile(filepath.Join(dir, ticketFile)) // no data is no ticket
	err := json.Unmarshal(data, &t)
	return t, err == nil && t.Version == ticketVersion
}

// RemoveTicket flushes dir even if it has none, because an earlier process may have removed it and crashed.
func RemoveTicket(dir string) error {
	err := os.Remove(filepath.Join(dir, ticketFile))
	if err == nil || errors.Is(err, fs.ErrNotExist) {
		err = atomicfile.SyncDir(dir)
	}
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}
