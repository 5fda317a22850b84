package pagecheck

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/api"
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

	// MaxAge asks for a batch: the chunks From and More, each read at most this many nanoseconds ago.
	MaxAge time.Duration `json:"max_age,omitempty"`
	More   []Cursor      `json:"more,omitempty"`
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
	// Samples has one or more of the first chunks of a batch; see pack.
	Samples []byte `json:"samples,omitempty"`
}

// Cursor is a place in the order in which forks are read.
type Cursor struct {
	Fork  api.Fork `json:"fork"`
	Block uint32   `json:"block"`
}

func (c Cursor) validate() error {
	if !validFork(c.Fork) || c.Block%chunkBlocks != 0 {
		return fmt.Errorf("invalid file or block %v", c)
	}
	return nil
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
		out, err = s.serveSample(ctx, req)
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

func (s *Service) serveSample(ctx context.Context, req Request) (out Response, err error) {
	if err := req.From.validate(); err != nil {
		return out, err
	}
	if st := s.State(); !st.Serving || st.Timeline != req.Timeline {
		return out, fmt.Errorf("%s is not running on timeline %d", s.Self, req.Timeline)
	}
	if req.After != 0 || s.server().Version == "" {
		if err := s.awaitReplay(ctx, req.After); err != nil {
			return out, err
		}
	}
	if req.MaxAge == 0 {
		out.Sample, err = s.sampleAfterCheckpoint(ctx, req)
		return out, err
	}
	samples, err := s.sampleBatch(ctx, append([]Cursor{req.From}, req.More...), req.Rate, req.MaxAge)
	return Response{Samples: pack(samples)}, err
}

func (s *Service) sampleAfterCheckpoint(ctx context.Context, req Request) (sample, error) {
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
	x.Busy, err = s.pace(ctx, readCost(len(x.Pages)), rate)
	return x, err
}

// rate returns the bytes a second for a check that asks for at least requested.
func (s *Service) rate(requested int64) int64 { return max(requested, s.policy().Rate) }

// pace waits after a read of this many pages, and reports whether Postgres is at work.
func (s *Service) pace(ctx context.Context, pages int, rate int64) (busy bool, err error) {
	if s.Yield != nil {
		busy = s.Yield(ctx)
	}
	if pages > 0 && !wait.Sleep(ctx, s.limit.take(int64(pages)*pageSize, s.rate(rate))) {
		return busy, context.Cause(ctx)
	}
	return busy, nil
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

// askPeers returns the samples of the peers that have one.
func (s *Service) askPeers(ctx context.Context, peers []Peer, req Request) []sample {
	samples, _, _ := s.askPeersForBatch(ctx, peers, req)
	return samples[0]
}

// askPeersForBatch returns the peers' samples for each chunk of req. It names the peers that stopped
// answering, and all that lack a sample.
func (s *Service) askPeersForBatch(ctx context.Context, peers []Peer, req Request) (samples [][]sample, silent, incomplete []cluster.NodeID) {
	answers := make([][]sample, len(peers))
	var all sync.WaitGroup
	for i, p := range peers {
		if p.Serving {
			all.Go(func() { answers[i] = s.askPeer(ctx, p.Node, req) })
		}
	}
	all.Wait()
	samples = make([][]sample, 1+len(req.More))
	for i, answer := range answers {
		usable := 0
		for n, x := range answer {
			if x.failure == nil {
				samples[n] = append(samples[n], x)
				usable++
			}
		}
		if len(answer) < len(samples) {
			silent = append(silent, peers[i].Node)
		}
		if usable < len(samples) {
			incomplete = append(incomplete, peers[i].Node)
		}
	}
	return samples, silent, incomplete
}

// askPeer returns a peer's samples for the chunks of req, up to its first failure.
func (s *Service) askPeer(ctx context.Context, node cluster.NodeID, req Request) (samples []sample) {
	req.Op = opSample
	chunks := append([]Cursor{req.From}, req.More...)
	for len(samples) < len(chunks) {
		rest := chunks[len(samples):]
		req.From, req.More = rest[0], rest[1:]
		out, err := s.sendWithTimeout(ctx, node, req)
		answered := []sample{out.Sample}
		if err == nil && req.MaxAge != 0 {
			answered, err = unpack(out.Samples)
		}
		if err != nil {
			s.Log.Debug("cannot compare pages", "node", node, "error", err)
			break
		}
		samples = append(samples, answered[:min(len(answered), len(rest))]...)
	}
	return samples
}

func (s *Service) sendWithTimeout(ctx context.Context, node cluster.NodeID, req Request) (Response, error) {
	ctx, cancel := context.WithTimeout(ctx, peerTimeout)
	defer cancel()
	out, err := s.Send(ctx, node, req)
	if err == nil && out.Error != "" {
		err = errors.New(out.Error)
	}
	return out, err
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
