package sim

import (
	"slices"

	"github.com/holdfast-db/holdfast/internal/cluster"
)

// rec is one WAL record; its LSN is its index in the WAL plus one.
type rec struct {
	tl  cluster.Timeline
	uid uint64
	bad bool // its bytes are corrupt: replay ends before it
}

// postgres models one data directory and the processes that run on it.
type postgres struct {
	exists    bool
	inc       cluster.Incarnation
	wal       []rec
	hist      []cluster.Branch
	durable   int // records that a power loss leaves
	replayed  int
	lagging   bool // replay is held up
	noReplay  int  // replay cannot apply this record, though it is intact; 0: none
	noClone   bool // upstream lacks WAL that we need
	marked    bool // as unusable, by a rewind
	torn      bool // pg_rewind has written to it, and has not finished
	primaryD  bool // the directory is a primary's: no standby.signal
	controlTL cluster.Timeline
	made      uint64 // counts directories
	born      int64  // the time of initdb
	pages     pageState
	major     int // 0: firstMajor
	files     tableFiles

	running   bool
	instance  uint64
	primary   bool
	foreign   bool
	starting  bool          // recovers, and lets nobody in
	recovers  ms            // how long its next start takes; 0: drawn
	slowStart ms            // the least that every start takes
	stopping  bool          // a stop was begun that does not come to its end: nobody new is let in
	epoch     cluster.Epoch // that it leads
	recovery  int           // end of recovery of this run
	durSSN    cluster.SSN   // what holds without a permit
	permit    permit        // on tmpfs
	pmSSN     cluster.SSN   // of the postmaster: what a new connection shows
	ssnID     uint64        // of the last SetSSN
	ssnChange int           // grows whenever it asks for another SSN
	defined   bool          // the checkpointer's flag: commits wait at all
	open      bool
	upstream  upstream // in force
	cred      int      // the node that it admits to, plus one; 0: unlinked
	recv      []*receiver
	senders   []*sender
	waiting   []waiter
	canaryID  uint64
	slots     []cluster.Slot
	busySlot  cluster.Member // whose slot cannot be dropped, because a walsender holds it
	blocked   string
	loads     uint64
	cancels   int
	restart   cluster.RestartNeed

	selfPromoted uint64 // the first record of a timeline that pg_promote() began here
}

// permit is the file in the runtime directory.
type permit struct {
	there bool
	ssn   cluster.SSN
	open  bool
	up    upstream
}

type upstream struct {
	set   bool
	to    int
	epoch cluster.Epoch
	name  cluster.Member
}

// receiver is a walreceiver process, or a base backup's stream.
type receiver struct {
	up        upstream
	streaming bool
	dead      bool
	send      *sender
	lastHeard ms
	backup    bool
	pumping   bool
}

// sender is a walsender process.
type sender struct {
	name   cluster.Member
	from   int
	ssn    cluster.SSN // its own reading of the settings
	flush  int
	dead   bool
	recv   *receiver
	quitAt ms
}

type waiter struct {
	lsn int
	uid uint64
	row uint64 // not a client's: the epoch row's id
	can uint64 // a canary's id
}

func historyOf(wal []rec) []cluster.Branch {
	var h []cluster.Branch
	for i, r := range wal {
		if len(h) == 0 || h[len(h)-1].Timeline != r.tl {
			h = append(h, cluster.Branch{Timeline: r.tl, Fork: cluster.LSN(i)})
		}
	}
	return h
}

func (p *postgres) append(r rec) {
	if n := len(p.hist); n == 0 || p.hist[n-1].Timeline != r.tl {
		p.hist = append(slices.Clip(p.hist), cluster.Branch{Timeline: r.tl, Fork: cluster.LSN(len(p.wal))})
	}
	p.wal = append(p.wal, r)
}

func (p *postgres) truncate(to int) {
	if to < len(p.wal) {
		p.wal = slices.Clone(p.wal[:to])
		p.hist = historyOf(p.wal)
	}
	p.durable = min(p.durable, to)
	p.replayed = min(p.replayed, to)
}

// replayable is how far replay can get over what is there.
func (p *postgres) replayable(end int) int {
	for i := p.replayed; i < end; i++ {
		if p.wal[i].bad || p.noReplay == i+1 {
			return i
		}
	}
	return end
}

func (p *postgres) holds(lsn int, uid uint64) bool {
	return lsn <= p.durable && lsn <= len(p.wal) && p.wal[lsn-1].uid == uid
}

// look is what the agent sees.
func (n *node) look() cluster.Postgres {
	p := &n.pg
	if !p.exists || n.otherMajor() {
		return cluster.Postgres{Made: n.disk.Incarnation, Headroom: !n.diskFull, NeedsClone: true, OtherMajor: p.exists}
	}
	end := p.durable
	hist := p.hist
	if end < len(p.wal) {
		hist = historyOf(p.wal[:end])
	}
	v := cluster.Postgres{Exists: true, Incarnation: p.inc, Made: n.disk.Incarnation, Running: p.running || p.starting, Primary: p.running && p.primary || !p.running && p.primaryD,
		Foreign: p.foreign, AcceptsClients: p.open, History: hist, End: cluster.LSN(end), Replayed: cluster.LSN(min(p.replayed, end)),
		Replayable: cluster.LSN(p.replayable(end)), ControlTimeline: p.controlTL,
		Headroom: !n.diskFull && !n.dba.dataFull, DiskFull: n.diskFull || n.dba.dataFull, NoSpace: n.dba.dataFull, Space: n.dba.space, NeedsRestart: p.restart,
		ReloadRejected: n.rejectLoad, NeedsClone: p.noClone || p.marked, ShutdownBlocked: p.blocked, WaitsCancelled: p.cancels,
		Slots: slices.Clone(p.slots), SelfPromoted: p.endsSelfPromoted()}
	if n.dba.incompatible && !v.Primary {
		v.Problem, v.Incompatible = "it sorts text differently", true
	}
	if p.restart == cluster.RestartRequired {
		v.Problem = "a limit is below the primary's"
	}
	for _, r := range p.recv {
		if r.streaming && !r.dead && !r.backup {
			v.Upstream, v.Received = n.w.nodes[r.up.to].id, cluster.LSN(len(p.wal))
		}
	}
	if p.running && p.primary {
		for _, s := range p.senders {
			if !s.dead {
				v.Senders = append(v.Senders, n.w.nodes[s.from].load.show(s))
			}
		}
	}
	return v
}

// launch starts processes on the directory.
func (n *node) launch(primary bool) {
	p := &n.pg
	n.w.nextUID++
	p.instance, p.restart, n.spoiled = n.w.nextUID, cluster.RestartNone, true
	p.files.clean = false
	p.running, p.primary, p.foreign, p.starting, p.stopping = true, primary, false, false, false
	p.recv, p.senders, p.waiting, p.canaryID = nil, nil, nil, 0
	p.pmSSN, p.upstream, p.open = p.durSSN, upstream{}, false
	if p.permit.there {
		p.pmSSN = p.permit.ssn
		if !primary {
			p.upstream = p.permit.up
		}
		p.open = p.permit.open && primary
	}
	p.defined = p.pmSSN.K > 0
	p.recovery = len(p.wal)
	if primary {
		p.primaryD = true
		p.recovery = p.durable
		if p.open {
			n.w.clientsAllowed(n)
		}
		n.write(rec{tl: p.hist[len(p.hist)-1].Timeline, uid: n.w.uid()}, nil) // end of recovery
	} else {
		n.replay()
		n.connect()
	}
}

// halt ends the processes. What was written stays written: only a power loss
// takes what was not flushed. The other side of a connection notices at once,
// unless the end was silent.
func (n *node) halt() { n.end(false) }

func (n *node) end(silent bool) {
	p := &n.pg
	p.starting = false
	if !p.running {
		return
	}
	p.running, p.open, p.foreign, p.stopping = false, false, false, false
	p.blocked = ""
	for _, r := range p.recv {
		r.dead = true
		if r.send != nil {
			r.send.quitAt = n.w.now + 20
			if silent || !n.w.both(n.i, r.up.to) {
				r.send.quitAt = n.w.now + 2000
			}
		}
	}
	for _, s := range p.senders {
		s.dead = true
	}
	p.recv, p.senders, p.waiting, p.canaryID = nil, nil, nil, 0
	n.w.nextUID++
	p.instance = n.w.nextUID
}

func (w *World) uid() uint64 {
	w.nextUID++
	return w.nextUID
}

// write appends a record of the primary and flushes it; then it is sent, and
// who waits for it waits.
func (n *node) write(r rec, wait *waiter) {
	p := &n.pg
	p.append(r)
	lsn := len(p.wal)
	n.flushTo(lsn, func() {
		if !p.endsSelfPromoted() { // Postgres chose that number; checkSamePrefix guards it
			n.content(r, lsn)
		}
		p.replayed = p.durable
		n.sendAll()
		if wait != nil {
			wait.lsn = lsn
			n.wait(*wait)
		}
		n.seen()
	})
}

// flushTo makes the WAL durable up to lsn, whenever the disk answers.
func (n *node) flushTo(lsn int, then func()) {
	p := &n.pg
	n.on(onPG, n.flushTime(), func() {
		if n.diskHung {
			n.on(onPG, 200, func() { n.flushTo(lsn, then) })
			return
		}
		if lsn <= len(p.wal) {
			p.durable = max(p.durable, lsn)
		}
		then()
	})
}

// wait is SyncRepWaitForLSN.
func (n *node) wait(x waiter) {
	p := &n.pg
	if !p.defined {
		n.release(x)
		return
	}
	p.waiting = append(p.waiting, x)
	if x.can != 0 {
		n.tell(5, func() { n.deliver(cluster.Done{ID: x.can, OK: true}) })
	}
}

func (n *node) release(x waiter) {
	switch {
	case x.row != 0:
		n.tell(1, func() { n.deliver(cluster.RowCommitted{ID: x.row}) })
	case x.can != 0:
	default:
		n.w.acked(n, x.lsn, x.uid)
	}
}

// tell gives the agent something, a little later.
func (n *node) tell(d ms, fn func()) { n.on(onAgent, d, fn) }

// confirm is SyncRepReleaseWaiters in one walsender, by its own reading.
func (n *node) confirm(s *sender) {
	p := &n.pg
	if s.ssn.K == 0 || !slices.Contains(s.ssn.Names, s.name) {
		return
	}
	var at []int
	for _, x := range p.senders {
		if !x.dead && slices.Contains(s.ssn.Names, x.name) {
			at = append(at, x.flush)
		}
	}
	if len(at) < s.ssn.K {
		return
	}
	slices.Sort(at)
	upTo := at[len(at)-s.ssn.K]
	keep := p.waiting[:0]
	var go_ []waiter
	for _, x := range p.waiting {
		if x.lsn <= upTo {
			go_ = append(go_, x)
		} else {
			keep = append(keep, x)
		}
	}
	p.waiting = keep
	for _, x := range go_ {
		n.release(x)
	}
}

// reload makes every process read the settings again, each in its own time.
// shown is called when a new connection shows them and no process acts on older ones.
func (n *node) reload(returned, shown func()) {
	p := &n.pg
	w := n.w
	p.loads++
	gap := func() ms {
		d := ms(2)
		switch {
		case w.quiet:
		case w.rnd.chance(0.2):
			d = w.rnd.between(20, 600)
		default:
			d = w.rnd.between(1, 10)
		}
		return d + n.busy
	}
	n.on(onPG, 1, func() { returned() })
	n.on(onPG, gap(), func() {
		p.open = p.permit.there && p.permit.open && p.primary && !p.foreign // pg_hba is read all the same; a foreign server's is the denial
		if n.rejectLoad {
			return
		}
		read := func() (cluster.SSN, upstream) {
			if p.permit.there {
				return p.permit.ssn, p.permit.up
			}
			return p.durSSN, upstream{}
		}
		p.pmSSN, p.upstream = read()
		if p.primary {
			p.upstream = upstream{}
		}
		last := ms(0)
		for _, s := range p.senders {
			d := gap()
			last = max(last, d)
			n.on(onPG, d, func() {
				s.ssn, _ = read()
				w.checkSSN()
			})
		}
		n.on(onPG, gap()+gap(), func() { // the checkpointer, which may be busy
			x, _ := read()
			was := p.defined
			p.defined = x.K > 0
			if was && !p.defined {
				all := p.waiting
				p.waiting = nil
				for _, y := range all {
					n.release(y)
				}
			}
		})
		n.connect()
		w.checkSSN()
		n.on(onPG, last+1, func() { shown() })
	})
}
