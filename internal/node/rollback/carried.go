package rollback

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/carry"
	"github.com/holdfast-db/holdfast/internal/node/instance/session"
	"github.com/holdfast-db/holdfast/internal/node/transport"
	"github.com/holdfast-db/holdfast/internal/sys/statefile"
)

// This file stores and applies the logins and sequences that a rollback carries forward.

const (
	carriedName = "carried.json"
	// storeTimeout is how long a member gets to store them. Writes have stopped by then.
	storeTimeout = 10 * time.Second
	// maxCarried leaves room for the rest of a request.
	maxCarried = transport.MaxBody - 4096
	// maxLogged is how many dropped or restarted sequences are carried. With more, the dropped ones are only named.
	maxLogged = 10_000
)

// carriedValues is the content of carriedName.
type carriedValues struct {
	Since uint64 `json:"since"` // of the rollback
	// ID differs between all rollbacks, also those of a cluster from which this one was restored.
	ID     string       `json:"id"`
	Values carry.Values `json:"values"`
}

// carriedStore is this member's part.
type carriedStore struct {
	mu         sync.Mutex // held while the values are stored, applied or removed
	file       statefile.File[carriedValues]
	tidiedAt   uint64   // 1 + the Since of an ended rollback after which none were left
	notCarried []string // by the last call of CarryForward that had anything to do
	appliedFor uint64   // its Since
}

func newCarriedStore(stateDir string) *carriedStore {
	return &carriedStore{file: statefile.File[carriedValues]{Path: filepath.Join(stateDir, carriedName)}}
}

// save ignores a late request of an earlier rollback.
func (s *carriedStore) save(text json.RawMessage) error {
	var values carriedValues
	if err := json.Unmarshal(text, &values); err != nil {
		return fmt.Errorf("decode the logins and sequences: %w", err)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if stored, _, _ := s.file.Load(); stored.Since > values.Since { // a file that cannot be read is replaced
		return errors.New("a later rollback has begun")
	}
	s.tidiedAt = 0
	return s.file.Save(values)
}

// tidy removes the values, which include passwords' verifiers, once last has ended.
func (s *carriedStore) tidy(last cluster.Rollback) {
	if last.Active() || !s.mu.TryLock() {
		return
	}
	defer s.mu.Unlock()
	if s.tidiedAt == last.Since+1 {
		return
	}
	stored, found, err := s.file.Load()
	if err == nil && found && stored.Since <= last.Since {
		err = os.Remove(s.file.Path)
	}
	if err == nil {
		s.tidiedAt = last.Since + 1
	}
}

// leftOut returns what this process could not carry over the rollback that began at since.
func (s *carriedStore) leftOut(since uint64) []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.appliedFor != since {
		return nil
	}
	return s.notCarried
}

// readSequenceLogs runs while clients still write. A failure stops no rollback.
func (rn *Runner) readSequenceLogs(ctx context.Context, q api.RollbackRequest) {
	rn.sequenceLogs.Store(nil)
	logs, err := rn.parts.Backups.SequencesAfter(ctx, q.Location, q.AgeIdentity)
	if err != nil {
		rn.proc.Log.Warn("cannot read how far dropped and restarted sequences got", "error", err)
		return
	}
	rn.sequenceLogs.Store(&logs)
}

// saveCarried is the task of change.SaveCarried.
func (rn *Runner) saveCarried(ctx context.Context, b cluster.Rollback) {
	var savedOn []cluster.NodeID
	failure := ""
	text, err := rn.readCarried(ctx, b)
	if err != nil {
		failure = fmt.Sprintf("the logins and sequences cannot be carried forward (%v); --old-values does without them", err)
	} else {
		savedOn = rn.storeCarried(ctx, b, text)
	}
	rn.mu.Lock()
	defer rn.mu.Unlock()
	rn.tracker.CarriedSaved(b.Since, savedOn, failure)
}

func (rn *Runner) readCarried(ctx context.Context, b cluster.Rollback) (json.RawMessage, error) {
	c, err := rn.inst.Connect(ctx)
	if err != nil {
		return nil, err
	}
	defer session.Close(c)
	if err := carry.AwaitNoClients(ctx, c); err != nil {
		return nil, fmt.Errorf("end the clients' sessions: %w", err)
	}
	values, err := carry.Read(ctx, c)
	if err != nil {
		return nil, err
	}
	if logs := rn.sequenceLogs.Swap(nil); logs != nil {
		values.AddLogs(*logs)
	}
	if len(values.Logged) > maxLogged {
		values.Logged = nil
	}
	text, err := json.Marshal(carriedValues{Since: b.Since, ID: fmt.Sprintf("%d-%d", b.Since, b.Copies[0].Incarnation), Values: values})
	if len(text) > maxCarried {
		return nil, fmt.Errorf("they take more than %d MB", transport.MaxBody>>20)
	}
	return text, err
}

// storeCarried returns the members that have stored text.
func (rn *Runner) storeCarried(ctx context.Context, b cluster.Rollback, text json.RawMessage) (savedOn []cluster.NodeID) {
	ctx, cancel := context.WithTimeout(ctx, storeTimeout)
	defer cancel()
	// An agent of 1.1 does not know this operation, and would pass it back unless it is marked as forwarded.
	q := api.RollbackRequest{Op: api.RollbackCarryMember, Forwarded: true, Carried: text}
	answers := make([]api.RollbackMember, len(b.Copies))
	var asked sync.WaitGroup
	for i, m := range b.Copies {
		asked.Go(func() { answers[i] = rn.askMember(ctx, m.Node, q) })
	}
	asked.Wait()
	for i, m := range b.Copies {
		if answers[i].Error != "" {
			rn.proc.Log.Warn("cannot store the logins and sequences for a rollback", "member", m.Node, "error", answers[i].Error)
			continue
		}
		savedOn = append(savedOn, m.Node)
	}
	return savedOn
}

// CarryForward carries out cluster.CarryForward, and reports whether that has succeeded.
func (rn *Runner) CarryForward(ctx context.Context, since uint64) bool {
	err := rn.carryForward(ctx, since)
	if err != nil {
		rn.proc.Log.Error("cannot carry logins and sequences forward; clients stay rejected", "error", err)
	}
	return err == nil
}

func (rn *Runner) carryForward(ctx context.Context, since uint64) error {
	s := rn.carried
	s.mu.Lock()
	defer s.mu.Unlock()
	stored, _, err := s.file.Load()
	if err != nil {
		return fmt.Errorf("%w: to go on with the target's values, delete %s", err, s.file.Path)
	}
	if stored.Since != since {
		return nil
	}
	c, err := rn.inst.Connect(ctx)
	if err != nil {
		return err
	}
	defer session.Close(c)
	notCarried, err := carry.Apply(ctx, c, stored.ID, stored.Values)
	if len(notCarried) > 0 {
		rn.proc.Log.Warn("not carried forward over the rollback", "objects", notCarried)
		s.notCarried, s.appliedFor = notCarried, since
	}
	return err
}
