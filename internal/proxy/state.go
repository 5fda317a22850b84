package proxy

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/proxy/protocol"
	"github.com/holdfast-db/holdfast/internal/sys/atomicfile"
)

const stateFormat = 1

// storedState keeps a restarted proxy from following a deposed primary or looking for former members.
type storedState struct {
	Format  int                `json:"format"`
	Term    protocol.Term      `json:"term"`
	Members cluster.Membership `json:"members"`
}

// loadState returns an empty topology if there is no file.
func loadState(path string) (topology, error) {
	b, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return topology{}, nil
	}
	var s storedState
	if err == nil {
		err = json.Unmarshal(b, &s)
	}
	if err == nil && s.Format != stateFormat {
		err = fmt.Errorf("unsupported format %d", s.Format)
	}
	if err != nil {
		return topology{}, err
	}
	return topology{term: s.Term, members: s.Members}, nil
}

// saveState rewrites the file after each change. Routing never waits for the disk.
func (p *proxy) saveState(ctx context.Context) {
	var saved []byte
	failing := false
	for last := false; !last; {
		last = ctx.Err() != nil
		top, changed := p.router.view()
		b, err := json.Marshal(storedState{stateFormat, top.term, top.members})
		if err == nil && top.term != (protocol.Term{}) && !bytes.Equal(b, saved) {
			if err = os.MkdirAll(filepath.Dir(p.o.StateFile), 0o700); err == nil {
				err = atomicfile.Write(p.o.StateFile, b, 0o600)
			}
			if err == nil {
				saved = b
			} else if !failing {
				p.log.Warn("cannot save the epoch and the members; set --state to a writable directory", "error", err)
			}
			failing = err != nil
		}
		select {
		case <-ctx.Done():
		case <-changed:
		case <-time.After(time.Minute):
		}
	}
}
