package shipping

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/commitlog"
	"github.com/holdfast-db/holdfast/internal/sqlite/failover"
	"github.com/holdfast-db/holdfast/internal/sqlite/link"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sqlite/routine"
	"github.com/holdfast-db/holdfast/internal/sys/mutation"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

const (
	// deadLink is the silence after which a standby connects again.
	deadLink  = 3 * time.Second
	dialLimit = 2 * time.Second
	// sparePause is the time between two attempts of a standby that the primary does not need or accept.
	sparePause = time.Second
	// twinAnswers in a row show that the other process with this node's ID is not one that has just ended.
	twinAnswers = 20
)

// State is what a standby knows about its link.
type State struct {
	Log     string           // the ID of its commit log, if it has one
	Heard   failover.Instant // the last message in that log's session, or the start of this process
	Greeted failover.Instant // the last answer to a new connection
	Twinned failover.Instant // the last answer that another process streams under this one's ID, or 0
	Met     bool             // a primary has answered this process
	Named   bool             // the connected primary says that the bucket names this standby
	Current bool             // as the current one
	Copied  bool             // another running standby has this one's state directory
	Spare   string           // why the primary does not need it
	Err     error            // why the last attempt to connect has failed

	Dispute   *commitlog.Disagreement // why the log cannot be trusted, or nil
	Unchecked bool                    // an earlier release has written the log

	Uploaded replica.Position // in the last ping; see Steady
	SteadyAt failover.Instant // the last ping that had one
}

// Peer is what a Receiver needs of its standby. It may change while the Receiver is fenced.
type Peer struct {
	Dial    link.Dialer
	Node    string
	Primary func() *replica.Link // nil if there is none to connect to
	Rank    func() Rank
}

// Receiver is a standby's end. All its methods but State belong to one goroutine.
type Receiver struct {
	Peer
	Clock failover.Clock
	Dir   string // of the commit log

	stop    func()         // nil while it is fenced
	log     *commitlog.Log // nil unless it can be continued
	last    uint64         // in log
	twins   int            // answers in a row that have named one
	secret  string         // of its session
	trimNow routine.Signal

	mu      sync.Mutex
	state   State
	checker *commitlog.Checker // of log; nil without one
}

// NewReceiver returns a fenced receiver with the log of an earlier process, which may have answered a ping just now.
func NewReceiver(dir string, clock failover.Clock) *Receiver {
	r := &Receiver{Clock: clock, Dir: dir, trimNow: routine.NewSignal(), state: State{Log: commitlog.ReadID(dir), Heard: clock()}}
	_, err := r.checkStored()
	r.state.Unchecked = errors.Is(err, commitlog.ErrUnchecked)
	r.state.Dispute, _ = errors.AsType[*commitlog.Disagreement](err) // a promotion reports any other failure
	return r
}

// checkStored verifies the log that the disk has.
func (r *Receiver) checkStored() (*commitlog.Checker, error) {
	contents, err := commitlog.Open(r.Dir, r.State().Log)
	if err != nil {
		return nil, err
	}
	defer contents.Close()
	return contents.Check()
}

// State is safe for concurrent use.
func (r *Receiver) State() State {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.state
}

func (r *Receiver) update(change func(*State)) {
	r.mu.Lock()
	defer r.mu.Unlock()
	change(&r.state)
}

// Start keeps connecting to the primary. It ends a Fence.
func (r *Receiver) Start(ctx context.Context) {
	if r.stop == nil {
		r.stop = routine.Background(ctx, r.run)
	}
}

// Resume continues the last session, if its log was not retired. That needs no bucket. It begins no other session.
func (r *Receiver) Resume(ctx context.Context, dial link.Dialer, node string) (resumed bool, err error) {
	ticket, found := commitlog.ReadTicket(r.Dir)
	state := r.State()
	mayContinue := found && ticket.Log == state.Log && state.Dispute == nil
	if r.stop != nil || !mayContinue {
		return false, nil
	}
	checker, err := r.checkStored()
	if err != nil {
		return false, err
	}
	log, last, err := commitlog.Reopen(r.Dir, ticket.Log)
	if err != nil {
		return false, err
	}
	r.log, r.last, r.secret = log, last, ticket.Secret
	r.setChecker(checker)
	primary := &replica.Link{Addresses: ticket.Addresses, Key: ticket.Key}
	r.Peer = Peer{Dial: dial, Node: node, Primary: func() *replica.Link { return primary }, Rank: func() Rank { return CannotReceive }}
	r.Start(ctx)
	return true, nil
}

// Fence returns once the standby confirms no commit and renews no lease. Its log no longer changes.
func (r *Receiver) Fence() State {
	if r.stop != nil {
		r.stop()
		r.stop = nil
	}
	return r.State()
}

// Close is a Fence that only Resume ends for the present log.
func (r *Receiver) Close() {
	r.Fence()
	r.closeLog()
}

// Retire is a Fence that lasts for the present log, also across a restart.
func (r *Receiver) Retire() error {
	r.Close()
	if mutation.RetiredLogIsResumed.Active() {
		return nil
	}
	if err := commitlog.RemoveTicket(r.Dir); err != nil {
		return fmt.Errorf("end the session with the primary: %w", err)
	}
	return nil
}

// Keep retires the log and moves it aside, because it may have commits that no file has. It returns the new path.
func (r *Receiver) Keep(label string) (string, error) {
	r.Close()
	kept, err := commitlog.Keep(r.Dir, label)
	if err != nil {
		return kept, fmt.Errorf("keep the commit log: %w", err)
	}
	r.update(func(s *State) { s.Log, s.Dispute, s.Unchecked = "", nil, false })
	return kept, nil
}

// Discard deletes the log of a host that has become the primary.
func (r *Receiver) Discard() {
	_ = r.Retire()       // a promotion has done that already
	_ = r.replaceLog("") // otherwise the next log replaces it
	r.update(func(s *State) { s.Spare, s.Err = "", nil })
}

func (r *Receiver) closeLog() {
	if r.log != nil {
		r.log.Close()
	}
	r.log, r.last, r.secret = nil, 0, ""
	r.setChecker(nil)
}

func (r *Receiver) run(ctx context.Context) {
	for pause := time.Duration(0); wait.Sleep(ctx, pause); {
		pause = failover.PingPeriod
		primary, rank := r.Primary(), r.Rank()
		if primary == nil || rank == CannotReceive && r.log == nil && r.State().Dispute == nil {
			continue
		}
		spare, err := r.connect(ctx, primary, rank)
		r.update(func(s *State) {
			s.Named, s.Current = false, false
			if ctx.Err() == nil {
				s.Spare, s.Err = spare, err
			}
		})
		if spare != "" || err != nil && r.Clock()-r.State().Heard > 10*time.Second {
			pause = sparePause
		}
	}
}

// connect returns no error for a session that has ended, because the next attempt shows what is wrong.
func (r *Receiver) connect(ctx context.Context, primary *replica.Link, rank Rank) (spare string, err error) {
	h := hello{Version: wireVersion, Node: r.Node, Rank: rank, Log: r.State().Log, Secret: r.secret, Last: r.last, Dispute: r.State().Dispute}
	dialing, cancel := context.WithTimeout(ctx, dialLimit)
	defer cancel()
	conn, err := r.Dial(dialing, primary)
	if err != nil {
		return "", fmt.Errorf("it cannot connect to the primary (%w): open that port between the hosts, or give each its --peer-address", err)
	}
	defer func() { _ = conn.Close() }()
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
	from := bufio.NewReaderSize(conn, 64<<10)
	w, err := greet(conn, from, h, time.Now().Add(greetingLimit))
	if err != nil && !errors.Is(err, errOtherVersion) {
		return "", fmt.Errorf("the primary does not answer on the link: %w", err)
	}
	r.update(func(s *State) { s.Met, s.Greeted = true, r.Clock() })
	if err != nil {
		return "", err
	}
	if w.Twin {
		return "", r.noteTwin()
	}
	r.twins = 0
	switch {
	case w.Refused != "":
		return "", fmt.Errorf("the primary refuses the link: %s", w.Refused)
	case w.Spare != "":
		return w.Spare, r.replaceLog("")
	case w.Log == "": // its session is over
		r.closeLog()
		return "", nil
	case r.log == nil || w.Log != r.log.ID:
		if err := r.replaceLog(w.Log); err != nil {
			return "", err
		}
		r.secret = w.Secret
		_ = commitlog.Ticket{Addresses: primary.Addresses, Key: primary.Key, Log: w.Log, Secret: w.Secret}.Save(r.Dir) // otherwise a restart needs the bucket
	}
	r.update(func(s *State) { s.Spare, s.Err = "", nil })
	return "", r.receive(conn, from)
}

// noteTwin deletes a log that was copied, because it lacks what the original has received since.
func (r *Receiver) noteTwin() error {
	r.twins++
	r.update(func(s *State) { s.Twinned = r.Clock() })
	if r.twins < twinAnswers {
		return nil
	}
	if err := r.replaceLog(""); err != nil {
		return err
	}
	r.update(func(s *State) { s.Copied = true })
	return nil
}

func greet(conn net.Conn, from *bufio.Reader, h hello, deadline time.Time) (welcome, error) {
	_ = conn.SetDeadline(deadline)
	defer func() { _ = conn.SetDeadline(time.Time{}) }()
	if err := sendLine(conn, h); err != nil {
		return welcome{}, err
	}
	return readLine[welcome](from)
}

// replaceLog deletes the log, which the primary has shown not to need, and begins another unless id is empty.
func (r *Receiver) replaceLog(id string) (err error) {
	r.closeLog()
	if r.State().Dispute != nil {
		if _, err := commitlog.Keep(r.Dir, DisputedLabel); err != nil {
			return fmt.Errorf("it cannot keep its last commit log: %w", err)
		}
	}
	r.update(func(s *State) { s.Log, s.Dispute, s.Unchecked = "", nil, false })
	if id == "" {
		return commitlog.Remove(r.Dir)
	}
	if r.log, err = commitlog.Create(r.Dir, id); err != nil {
		return fmt.Errorf("it cannot create its commit log: %w", err)
	}
	r.setChecker(new(commitlog.Checker))
	r.update(func(s *State) { s.Log, s.Heard = id, r.Clock() })
	return nil
}

// Runs reports whether the process of a primary runs and leads, or is too busy to say. It waits for up to limit.
func Runs(ctx context.Context, dial link.Dialer, primary *replica.Link, limit time.Duration) bool {
	if primary == nil {
		return false
	}
	deadline := time.Now().Add(limit)
	ctx, cancel := context.WithDeadline(ctx, deadline)
	defer cancel()
	conn, err := dial(ctx, primary)
	if err != nil {
		return errors.Is(err, link.ErrBusy)
	}
	defer func() { _ = conn.Close() }()
	_, err = greet(conn, bufio.NewReader(conn), hello{Version: wireVersion, Probe: true}, deadline)
	return err == nil || errors.Is(err, errOtherVersion) || !time.Now().Before(deadline)
}
