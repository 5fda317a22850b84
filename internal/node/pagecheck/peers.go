package pagecheck

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// Path is where agents accept a Request, from peers and on the admin socket.
const Path = "/pages"

// Op is the kind of a request. The values travel between agents.
type Op string

// The operations.
const (
	OpStart      Op = "start"      // begin a new check now
	OpCheckpoint Op = "checkpoint" // write changed pages, so that they can be compared
	OpSuspect    Op = "suspect"    // check soon
	OpRepair     Op = "repair"
	opSample     Op = "sample"
)

// Request is a message to a member's service.
type Request struct {
	Op   Op             `json:"op"`
	Node cluster.NodeID `json:"node,omitempty"` // on the admin socket
	Rate int64          `json:"rate,omitempty"` // bytes per second, if above the configured rate
	// After is a position that the member must have replayed before it answers.
	After cluster.LSN `json:"after,omitempty"`
	// Checkpoint asks for one before a sample, unless the redo point has reached this position.
	Checkpoint cluster.LSN `json:"checkpoint,omitempty"`

	From     Cursor           `json:"from,omitzero"` // of a sample or a repair
	Timeline cluster.Timeline `json:"timeline,omitempty"`
	WithData bool             `json:"with_data,omitempty"`
}

// Response answers a Request.
type Response struct {
	Error string `json:"error,omitempty"`
	// Check is the number that Status.Checks reaches when the started check is complete.
	Check int `json:"check,omitempty"`
	// After is the end of the member's WAL after OpCheckpoint.
	After  cluster.LSN `json:"after,omitempty"`
	Sample sample      `json:"sample,omitzero"`
	Repair Repair      `json:"repair,omitzero"`
}

// Cursor is a place in the order in which forks are read.
type Cursor struct {
	Fork  fork   `json:"fork"`
	Block uint32 `json:"block"`
}

// Serve answers a request.
func (s *Service) Serve(ctx context.Context, req Request) (out Response) {
	var err error
	switch req.Op {
	case OpStart:
		out.Check, err = s.start(ctx, req.Rate)
	case OpCheckpoint:
		_ = s.awaitReplay(ctx, req.After) // a standby that lags writes what it has
		if err = s.checkpoint(ctx); err == nil {
			x, _ := s.queryServer(ctx)
			out.After = x.end
		}
	case OpSuspect:
		s.Suspect()
	case OpRepair:
		out.Repair, err = s.repair(ctx, req.From)
	case opSample:
		out.Sample, err = s.serveSample(ctx, req)
	default:
		err = fmt.Errorf("unknown request %q: upgrade holdfast on %s", req.Op, s.Self)
	}
	if err != nil {
		return Response{Error: err.Error()}
	}
	return out
}

// replayWait is how long a member may take to replay up to Request.After.
const replayWait = 3 * time.Second

func (s *Service) awaitReplay(ctx context.Context, lsn cluster.LSN) error {
	return wait.Retry(ctx, replayWait, 100*time.Millisecond, func() error {
		x, err := s.queryServer(ctx)
		if err == nil && x.replayed < lsn {
			err = fmt.Errorf("%s has not replayed up to %s", s.Self, lsn.Text())
		}
		return err
	})
}

func (s *Service) serveSample(ctx context.Context, req Request) (sample, error) {
	if !req.From.Fork.valid() || req.From.Block%chunkBlocks != 0 {
		return sample{}, fmt.Errorf("invalid file or block %v", req.From)
	}
	if st := s.State(); !st.Serving || st.Timeline != req.Timeline {
		return sample{}, fmt.Errorf("%s is not running on timeline %d", s.Self, req.Timeline)
	}
	if req.After != 0 || s.server().Version == "" {
		if err := s.awaitReplay(ctx, req.After); err != nil {
			return sample{}, err
		}
	}
	x, err := s.sample(ctx, req.From, req.Rate, req.WithData)
	if err != nil || x.Redo >= req.Checkpoint {
		return x, err
	}
	if err := s.checkpoint(ctx); err != nil {
		return x, fmt.Errorf("run a checkpoint: %w", err)
	}
	return s.sample(ctx, req.From, req.Rate, req.WithData)
}

// sample reads a chunk at the permitted rate.
func (s *Service) sample(ctx context.Context, at Cursor, rate int64, withData bool) (x sample, err error) {
	if err := s.dir.as(func() error {
		control, err := wal.ReadControl(s.DataDir) // before the pages: see sample.Redo
		if err != nil {
			return fmt.Errorf("read the redo point: %w", err)
		}
		x.Redo = control.Redo
		x.chunk, err = s.dir.read(at.Fork, at.Block, s.server().Checksums, withData)
		return err
	}); err != nil {
		return x, err
	}
	if s.Yield != nil {
		x.Busy = s.Yield(ctx)
	}
	if !wait.Sleep(ctx, s.limit.take(int64(max(len(x.Pages), 2))*pageSize, max(rate, s.policy().Rate))) {
		return x, context.Cause(ctx)
	}
	return x, nil
}

// limiter spaces out reads. The member's own check and its peers' requests share it.
type limiter struct {
	mu   sync.Mutex
	next time.Time
}

// take returns how long to pause after reading n bytes.
func (l *limiter) take(n, rate int64) time.Duration {
	const credit = 20 * time.Millisecond // timers are coarse
	l.mu.Lock()
	defer l.mu.Unlock()
	if earliest := time.Now().Add(-credit); l.next.Before(earliest) {
		l.next = earliest
	}
	l.next = l.next.Add(time.Duration(n * int64(time.Second) / rate))
	return time.Until(l.next)
}

const (
	peerTimeout = 20 * time.Second
	// peerPause is how long a check goes without a peer that has failed to answer.
	peerPause = 10 * time.Second
)

// askPeers returns the samples of the peers that have one, and the names of the others.
func (s *Service) askPeers(ctx context.Context, peers []Peer, req Request) (samples []sample, silent []cluster.NodeID) {
	ctx, cancel := context.WithTimeout(ctx, peerTimeout)
	defer cancel()
	req.Op = opSample
	answers := make([]*sample, len(peers))
	var all sync.WaitGroup
	for i, p := range peers {
		if !p.Serving {
			continue
		}
		all.Go(func() {
			out, err := s.Send(ctx, p.Node, req)
			if err == nil && out.Error != "" {
				err = errors.New(out.Error)
			}
			if err != nil {
				s.Log.Debug("cannot compare pages", "node", p.Node, "error", err)
				return
			}
			answers[i] = &out.Sample
		})
	}
	all.Wait()
	for i, x := range answers {
		if x == nil {
			silent = append(silent, peers[i].Node)
		} else {
			samples = append(samples, *x)
		}
	}
	return samples, silent
}

// uncheckedPeerDamage returns the cases of the serving peers that are not in covers.
func uncheckedPeerDamage(peers []Peer, covers []uint64) (cases map[cluster.NodeID]uint64) {
	cases = map[cluster.NodeID]uint64{}
	for _, p := range peers {
		if p.Serving && p.Case != 0 && !slices.Contains(covers, p.Case) {
			cases[p.Node] = p.Case
		}
	}
	return cases
}
