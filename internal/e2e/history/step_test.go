package history

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/testutil/released"
)

// kind says what the oracles expect of an operation.
type kind int

const (
	work    kind = iota // an application's or a DBA's ordinary work
	planned             // an operation from the manual
	fault
)

// role selects a member by what it is when the step begins.
type role string

const (
	primary      role = "primary"
	firstStandby role = "standby"
	lastStandby  role = "standby2"
)

var (
	anyRole      = []role{primary, primary, firstStandby, lastStandby}
	primaryOnly  = []role{primary}
	standbysOnly = []role{firstStandby, lastStandby}
)

// resources are what two operations cannot use at once.
type resources uint

const (
	membership resources = 1 << iota
	aCopy                // it destroys or replaces one member's data
	nodeYAML
	theBucket  // it makes the bucket fail
	oldBackups // it needs or removes what the archive has
	restarts   // it stops members in an order of its own
	postgresVersion
	everything resources = 1<<iota - 1 // it never runs beside another operation
)

// shape is what preconditions know. It follows from the steps alone, so a seed needs no cluster.
type shape struct {
	steps   int // so far
	members int
	major   int // of PostgreSQL; 0 is the machine's own
}

// operation is one thing that a history can do.
type operation struct {
	name   string
	kind   kind
	weight int // how often it is drawn; the default is 1
	claims resources
	roles  []role // on which members it can act; the default is anyRole

	when    func(shape) bool // the precondition; optional
	reshape func(*shape)     // optional
	// run is the action. It returns the undo, or nil.
	run func(*act) (undo func())
	// prepare takes the place of run, and returns it. It ends before either action of the step starts.
	prepare func(*act) (run func(*act) (undo func()))

	// tells lists the kinds of notification, one of which must arrive if the operation lasts.
	tells          []string
	warnsFirst     alarm.Kind       // is told before that, if the fault comes slowly
	mayRepeat      bool             // the manual allows duplicates of that notification
	stopsMember    bool             // two such stops at once may block commits, which the manual calls a fault
	losesCopy      bool             // beside a second fault, that may be the only copy of a commit
	givesUpCommits bool             // also those of the other action
	needsCommits   bool             // its later statements, its facts or its undo rely on what it has committed
	anyRelease     bool             // it works on a cluster that runs an earlier release
	release        released.Release // the history starts on this release
}

var operations = map[string]*operation{}

func register(op operation) *operation {
	if operations[op.name] != nil {
		panic("two operations are named " + op.name)
	}
	if op.roles == nil {
		op.roles = anyRole
	}
	op.weight = cmp.Or(op.weight, 1)
	operations[op.name] = &op
	return &op
}

func operationNames() []string { return slices.Sorted(maps.Keys(operations)) }

func (op *operation) allowed(s shape) bool { return op.when == nil || op.when(s) }

// canMeet reports whether two operations may run at once.
func (op *operation) canMeet(other *operation) bool {
	switch {
	case op == other, op.claims == everything, other.claims == everything:
		return false
	case op.losesCopy && other.kind == fault, other.losesCopy && op.kind == fault:
		return false
	case op.givesUpCommits && other.needsCommits, other.givesUpCommits && op.needsCommits:
		return false
	case op.release != "":
		return other.anyRelease
	case other.release != "":
		return op.anyRelease
	}
	return op.claims&other.claims == 0
}

// action is an operation with its choices.
type action struct {
	op      *operation
	role    role
	variant int  // decides all that the operation picks; 0 is the first choice each time
	lasting bool // the undo waits for the notification
}

func (a action) String() string {
	text := a.op.name
	if a.role != a.op.roles[0] {
		text += "/" + string(a.role)
	}
	if a.variant != 0 {
		text += "/" + strconv.Itoa(a.variant)
	}
	if a.lasting {
		text += "/lasting"
	}
	return text
}

// verdict is one of the three answers of `holdfast status`.
type verdict string

const (
	writesVerdict   verdict = "writes"
	failoverVerdict verdict = "failover"
	restoreVerdict  verdict = "restore"
)

var verdicts = []verdict{writesVerdict, failoverVerdict, restoreVerdict}

// step is one action, or two at once, and the verdict to test.
type step struct {
	actions []action
	verdict verdict
}

func (s step) String() string {
	var parts []string
	for _, a := range s.actions {
		parts = append(parts, a.String())
	}
	text := strings.Join(parts, "+")
	if s.verdict != writesVerdict {
		text += ":" + string(s.verdict)
	}
	return text
}

func (s step) hasFault() bool {
	if len(s.actions) == 2 && s.actions[0].op.stopsMember && s.actions[1].op.stopsMember {
		return true
	}
	return slices.ContainsFunc(s.actions, func(a action) bool { return a.op.kind == fault })
}

func (s *shape) apply(next step) {
	for _, a := range next.actions {
		if a.op.reshape != nil {
			a.op.reshape(s)
		}
	}
	s.steps++
}

func formatSteps(steps []step) string {
	return strings.Trim(fmt.Sprint(steps), "[]")
}

// parseSteps reads what formatSteps writes, and checks the preconditions. A step is
// ACTION[+ACTION][:VERDICT], and an action is NAME[/ROLE][/VARIANT][/lasting].
func parseSteps(now shape, words []string) (steps []step, err error) {
	for _, word := range words {
		actions, tested, _ := strings.Cut(word, ":")
		s := step{verdict: cmp.Or(verdict(tested), writesVerdict)}
		if !slices.Contains(verdicts, s.verdict) {
			return nil, fmt.Errorf("%s: the verdict must be one of %v", word, verdicts)
		}
		for part := range strings.SplitSeq(actions, "+") {
			a, err := parseAction(part)
			if err != nil {
				return nil, fmt.Errorf("%s: %w", word, err)
			}
			if !a.op.allowed(now) {
				return nil, fmt.Errorf("%s: the precondition of %s does not hold", word, a.op.name)
			}
			s.actions = append(s.actions, a)
		}
		if len(s.actions) > 2 || len(s.actions) == 2 && !s.actions[0].op.canMeet(s.actions[1].op) {
			return nil, fmt.Errorf("%s: these cannot run at once", word)
		}
		now.apply(s)
		steps = append(steps, s)
	}
	return steps, nil
}

func parseAction(text string) (action, error) {
	words := strings.Split(text, "/")
	op := operations[words[0]]
	if op == nil {
		return action{}, fmt.Errorf("the operation must be one of %v", operationNames())
	}
	a := action{op: op, role: op.roles[0]}
	for _, word := range words[1:] {
		switch n, err := strconv.Atoi(word); {
		case err == nil && n >= 0:
			a.variant = n
		case word == "lasting" && op.tells != nil:
			a.lasting = true
		case slices.Contains(op.roles, role(word)):
			a.role = role(word)
		default:
			return action{}, fmt.Errorf("%s does not take %q", op.name, word)
		}
	}
	return a, nil
}
