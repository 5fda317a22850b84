package stream

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/holdfast-db/holdfast/internal/sqlite/commitlog"
	"github.com/holdfast-db/holdfast/internal/sqlite/link"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sys/atomicfile"
)

const ticketVersion = 1

// ticket lets a standby that has restarted continue its session without the bucket.
// It lies beside the log until that is retired.
type ticket struct {
	Version   int      `json:"version"`
	Addresses []string `json:"addresses"`
	Key       string   `json:"key"`
	Log       string   `json:"log"`
	Secret    string   `json:"secret"`
}

func (r *Receiver) ticketPath() string { return filepath.Join(r.Dir, "session.json") }

func (r *Receiver) saveTicket(primary *replica.Link) error {
	data, err := json.Marshal(ticket{ticketVersion, primary.Addresses, primary.Key, r.log.ID, r.secret})
	if err != nil {
		return err
	}
	return atomicfile.Write(r.ticketPath(), data, 0o600)
}

// removeTicket flushes the directory even if there is none, because an earlier process may have removed it and crashed.
func (r *Receiver) removeTicket() error {
	err := os.Remove(r.ticketPath())
	if err == nil || errors.Is(err, fs.ErrNotExist) {
		err = atomicfile.SyncDir(r.Dir)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("end the session with the primary: %w", err)
	}
	return nil
}

// Resume continues the last session, if its log was not retired. That needs no bucket. It begins no other session.
func (r *Receiver) Resume(ctx context.Context, dial link.Dialer, node string) error {
	var t ticket
	data, _ := os.ReadFile(r.ticketPath()) // without one, the next session needs the bucket
	if r.stop != nil || json.Unmarshal(data, &t) != nil || t.Version != ticketVersion {
		return nil
	}
	log, last, err := commitlog.Reopen(r.Dir, t.Log)
	if err != nil {
		return err
	}
	r.log, r.last, r.secret = log, last, t.Secret
	primary := &replica.Link{Addresses: t.Addresses, Key: t.Key}
	r.Peer = Peer{Dial: dial, Node: node, Primary: func() *replica.Link { return primary }, Rank: func() Rank { return CannotStream }}
	r.Start(ctx)
	return nil
}
