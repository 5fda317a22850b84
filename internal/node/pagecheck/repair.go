package pagecheck

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// Repair is the outcome of one repair request.
type Repair struct {
	Replaced int `json:"replaced"` // pages
	// Left counts the damaged pages for which no member has the right version.
	Left int    `json:"left"`
	Next Cursor `json:"next,omitzero"` // where to continue; zero at the end
	// Rebuilding says that the member replaces its whole directory, so there is nothing to repair.
	Rebuilding bool `json:"rebuilding,omitempty"`
}

const (
	repairSlice = 10 * time.Second // of work per request
	repairRate  = 200 << 20
)

// repair replaces the damaged pages from the cursor on with other members' copies.
func (s *Service) repair(ctx context.Context, from Cursor) (r Repair, err error) {
	if s.State().Rebuilding {
		return Repair{Rebuilding: true}, nil
	}
	if err := wait.Retry(ctx, 3*time.Second, 100*time.Millisecond, s.checkFenced); err != nil {
		return r, err
	}
	findings, began := s.Status().Damage, time.Now()
	slices.SortFunc(findings, func(a, b api.PageFinding) int { return cmp.Compare(a.File, b.File) })
	for _, f := range findings {
		if f.Problem == api.PageCatalog || f.File < from.Fork {
			continue
		}
		at := chunkOf(f)
		if f.File == from.Fork {
			at.Block = max(at.Block, from.Block-from.Block%chunkBlocks)
		}
		for last := false; !last && at.Block <= f.Through; at.Block += chunkBlocks {
			if time.Since(began) > repairSlice {
				r.Next = at
				return r, nil
			}
			if last, err = s.repairChunk(ctx, at, &r); err != nil {
				return r, err
			}
		}
	}
	return r, nil
}

// checkFenced fails if Postgres could be writing.
func (s *Service) checkFenced() error {
	_, err := os.Stat(filepath.Join(s.DataDir, "postmaster.pid"))
	stoppedCleanly := errors.Is(err, fs.ErrNotExist)
	if st := s.State(); !st.Fenced || st.Incarnation != s.Pages().Of || !stoppedCleanly {
		return fmt.Errorf("pages can be repaired only after a clean stop, and without diverged WAL: run `holdfast fence %s` first", s.Self)
	}
	return nil
}

// repairChunk writes the version that each damaged page had at the local redo point. A peer has
// that version if its page is no newer, and its own redo point no older.
func (s *Service) repairChunk(ctx context.Context, at Cursor, r *Repair) (last bool, err error) {
	st := s.State()
	var e evidence
	if e.local, err = s.sample(ctx, at, repairRate, false); err != nil {
		return false, err
	}
	e.replicated = isMainFork(at.Fork) && !e.local.Unlogged
	e.walEnd = st.End
	if e.replicated {
		e.peers = s.askPeers(ctx, st.Peers, Request{From: at, Rate: repairRate, Timeline: st.Timeline, After: e.local.Redo, Checkpoint: e.local.Redo, WithData: true})
		e.peers = slices.DeleteFunc(e.peers, func(p sample) bool { return p.Redo < e.local.Redo })
	}
	blocks, create := map[uint32][]byte{}, false
	for i := range chunkBlocks {
		p, good := e.judge(i)
		if p == "" {
			continue
		}
		zeroedAtPeer := slices.ContainsFunc(e.peers, func(p sample) bool { return p.page(i).State == zeroed })
		emptyAtPeer := slices.ContainsFunc(e.peers, func(p sample) bool { return !p.NoFile && p.page(0).State <= zeroed })
		newerAtPeer := slices.ContainsFunc(e.peers, func(p sample) bool { return p.page(i).State == valid && p.page(i).LSN > e.local.Redo })
		switch {
		case isMapFork(at.Fork), good < 0 && e.local.page(i).State == cutOff && zeroedAtPeer:
			blocks[at.Block+uint32(i)] = zeroPage[:]
		case good >= 0 && len(e.peers[good].Data) >= (i+1)*pageSize:
			blocks[at.Block+uint32(i)] = e.peers[good].Data[i*pageSize:][:pageSize]
		case p == api.PageMissing && emptyAtPeer:
			create = true
		case newerAtPeer:
			// The page has changed since the redo point, so replay will write a full image of it.
		default:
			r.Left++
		}
	}
	if len(blocks) > 0 || create {
		if err := s.checkFenced(); err != nil {
			return false, err
		}
		if err := s.dir.write(at.Fork, blocks, at.Block); err != nil {
			return false, fmt.Errorf("write the repaired pages: %w", err)
		}
		r.Replaced += len(blocks)
		s.Log.Info("replaced damaged pages", "file", at.Fork, "from_block", at.Block, "pages", len(blocks))
	}
	return e.isLastChunk(), nil
}
