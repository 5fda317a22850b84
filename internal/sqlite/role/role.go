// Package role decides what a host does next. `run`, `replicate` and `follow` are policies of the one function Next.
// It does no I/O: package sqlite carries each step out, and reports how that has ended.
package role

// Policy is the command that a host runs.
type Policy int

const (
	// Run takes whichever role is free, and waits out every failure that can pass.
	Run Policy = iota
	// Replicate is the primary, and exits when it cannot be.
	Replicate
	// Follow is a standby until a person promotes it, and then acts as Replicate.
	Follow
	// FollowAndRejoin also makes a superseded primary a standby again.
	FollowAndRejoin
)

// Step is something that a host does.
type Step int

const (
	Survey         Step = iota // read the bucket's history
	Lead                       // run as the primary on the local file, if that is admitted
	LeadAlone                  // the same without the bucket, on a lone host
	TakeOver                   // restore the bucket's state, and promote that
	Promote                    // promote a stopped standby, as a person has asked
	StandBy                    // run as a standby
	Serve                      // run as the primary on the file that was just promoted
	AwaitPromotion             // find out what becomes of the claim that has stopped this primary
	AwaitRival                 // find out whether the host that has superseded this one starts its epoch
	AwaitSuccessor             // give the standbys time to claim the role that this host gave up
	StepDown                   // make the files a standby's, and keep their own commits
	Restart                    // take the lock of the state directory again
	Exit
)

// Event says how a step has ended.
type Event int

const (
	// Done is the end of a step that has no other. Within a step, it says that the step goes on.
	Done Event = iota
	// Stopped means that the host was asked to stop, or that its application has ended.
	Stopped
	Promoted // the standby's epoch has started

	Fenced     // a claim has stopped the primary, and may still fail
	Superseded // another host has run since this file was the primary's
	Stale      // the file is not the newest state, and may be a person's
	Behind     // the file lacks commits that the bucket or the standby has
	Resigned   // the primary cannot commit
	FileLost   // its file was deleted or overwritten
	HandedBack // its application has failed just after a planned handover
	Returned   // the host to which this one handed over has handed back
	LeaseEnded

	Replaced    // the application has put other databases in place of its own
	StateLost   // the state directory was deleted
	StateCopied // it is a copy of another host's

	// The others are failures, after which the host has the role that it had.
	Overtaken // another primary was active during the step
	Outbid    // another host has claimed the same epoch
	Rival     // another primary is running
	TimedOut
	Failed
	Refused // waiting cannot help
)

// Outcome is the end of a step. Err is only for people, and is what the command returns if it exits now.
type Outcome struct {
	Event Event
	Err   error
}

// Fail returns the outcome Failed, or Done for a nil error. The loop tells the kinds of failure apart.
func Fail(err error) Outcome {
	if err == nil {
		return Outcome{}
	}
	return Outcome{Failed, err}
}

// Facts are what the host knows at the end of a step.
type Facts struct {
	Event    Event
	Stopping bool // the host was asked to stop

	HasFile, IsPrimary, IsStandby bool // on its disk
	Force                         bool // a person has declared that file the newest state
	IsLone                        bool // its disk says that there is no other host
	HasHistory                    bool // the last survey found a database in the bucket
	// MustStay says that an exit for want of the bucket would do harm: commits wait for this host, or nobody has been told yet.
	MustStay bool

	// These are about the attempt, which is the steps since the last survey.
	Claimed bool // it has claimed an epoch
	WasLong bool // it has lasted over a minute
}

// Pause is the wait before a step.
type Pause int

const (
	NoPause Pause = iota
	ShortPause
	LongPause // a host that claims and fails must let the others try
)

// State is the next step, and what the loop remembers. The zero State begins with a survey.
type State struct {
	Step  Step
	Pause Pause
	// Cause is the event that has ended the last attempt.
	Cause Event
	// IsStuck says that the last outcome is why the host has no role. A handover that it has only met once is not.
	IsStuck bool
	// Lapses counts the attempts in a row that the bucket was too slow for.
	Lapses int

	resumes bool // it was fenced, and that promotion has failed
	races   int  // attempts in a row that were overtaken
	wasted  int  // attempts in a row that have claimed an epoch, and failed soon after
}

// maxRaces is how many overtaken attempts follow each other without a pause.
const maxRaces = 5

// IsRacing reports whether the next step only repeats an attempt that was overtaken.
func (s State) IsRacing() bool { return s.races > 0 }

// Next returns the state after s.Step has ended.
func Next(p Policy, s State, f Facts) State {
	s.Pause, s.IsStuck = NoPause, false
	switch {
	case f.Event == Replaced, f.Event == StateLost, f.Event == StateCopied:
		return s.then(Restart)
	case f.Event == Promoted: // also if the host is stopping, because its epoch has started
		return s.then(Serve)
	case f.Event == HandedBack, f.Event == FileLost, f.Event == Behind, f.Event == Returned:
		return s.because(f.Event, StepDown)
	case f.Event == Stopped, f.Stopping:
		return s.then(Exit)
	case f.Event == Done:
		return s.afterDone(p, f)
	}
	return s.afterSetback(p, f)
}

func (s State) then(next Step) State {
	s.Step = next
	return s
}

func (s State) because(cause Event, next Step) State {
	s.Step, s.Cause, s.races = next, cause, 0
	return s
}

func (s State) afterDone(p Policy, f Facts) State {
	switch {
	case s.Step == Survey:
		return s.then(s.choose(p, f))
	case s.Step == AwaitPromotion, s.Step == StepDown && s.Cause == Returned:
		s.resumes = true
	case s.Step == StepDown && s.Cause == HandedBack:
		return s.then(Exit)
	case s.Step == StepDown && s.Cause == FileLost && p == Run:
		return s.then(AwaitSuccessor)
	case s.Step == StepDown && s.Cause == FileLost:
		return s.then(Exit)
	}
	s.wasted, s.Lapses = 0, 0
	return s.then(Survey)
}

// choose returns the role for the host's files.
func (s State) choose(p Policy, f Facts) Step {
	needsRestore := f.HasFile && f.IsStandby || !f.HasFile && f.HasHistory
	wantsToLead := p == Replicate || s.resumes || s.Cause == Behind
	switch {
	case p == Run && needsRestore:
		return StandBy
	case p != Run && !wantsToLead && (!f.HasFile || !f.IsPrimary):
		return StandBy
	case needsRestore && (!f.HasFile || !f.Force):
		return TakeOver
	}
	return Lead
}

func (s State) afterSetback(p Policy, f Facts) State {
	rejoins := p == Run || p == FollowAndRejoin
	switch e := f.Event; {
	case e == Fenced, s.resumes && (e == Outbid || e == Rival): // another attempt at a promotion has begun
		return s.because(Fenced, AwaitPromotion)
	case e == Superseded && s.Step == AwaitRival:
		return s.because(e, StepDown)
	case e == Superseded && rejoins:
		s.resumes = false
		return s.because(e, AwaitRival)
	case e == Overtaken && s.races+1 < maxRaces:
		s.races++
		return s.then(Survey)
	case s.Step == Survey && f.IsLone && e != Refused:
		return s.then(LeadAlone)
	case p == Run:
		return s.tryAgain(f)
	case f.MustStay && (s.Step == Survey || s.Step == LeadAlone) && e != Refused:
		s.Pause, s.IsStuck = ShortPause, true
		return s.then(Survey)
	}
	return s.then(Exit)
}

// tryAgain is what Run does where the other policies exit.
func (s State) tryAgain(f Facts) State {
	e, isRepeated := f.Event, f.Event == s.Cause
	s.resumes = false
	switch {
	case e == Refused:
		return s.then(Exit)
	case e == Resigned:
		s.IsStuck = true
		return s.because(e, AwaitSuccessor)
	case e == Stale, e == Rival && isRepeated && f.HasFile: // the file is a copy from that primary's disk
		return s.because(e, StepDown)
	}
	switch {
	case e != LeaseEnded && e != TimedOut:
		s.Lapses = 0
	case f.WasLong:
		s.Lapses = 1
	default:
		s.Lapses++
	}
	s.wasted++
	if !f.Claimed || f.WasLong {
		s.wasted = 0
	}
	s.Pause = ShortPause
	if s.wasted > 1 {
		s.Pause = LongPause
	}
	isHandover := e == Rival || e == Overtaken || e == Outbid
	s.IsStuck = !isHandover || isRepeated
	return s.because(e, Survey)
}
