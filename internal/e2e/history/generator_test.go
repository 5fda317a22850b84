package history

import (
	"math/rand/v2"
	"slices"
	"testing"
)

// The generator's odds.
const (
	calmShare    = 0.25 // of the histories have no fault, so that no warning is excused
	releaseShare = 0.3  // of the histories start on an earlier release
	pairShare    = 0.5  // of the steps have two actions
	lastingShare = 0.25 // of the actions that can last until they are told
	variants     = 10_000
)

// generate draws a history. It depends only on its arguments and on the set of operations.
func generate(seed uint64, length int) (steps []step) {
	random := rand.New(rand.NewPCG(seed, 0))
	calm, fromRelease := random.Float64() < calmShare, random.Float64() < releaseShare
	for now := (shape{members: initialMembers}); now.steps < length; {
		possible := func(op *operation) bool { return op.allowed(now) && (op.kind != fault || !calm) }
		startsOnRelease := fromRelease && now.steps == 0
		first, _ := drawAction(random, func(op *operation) bool { return possible(op) && (op.release != "") == startsOnRelease })
		s := step{actions: []action{first}, verdict: verdicts[random.IntN(len(verdicts))]}
		if calm && s.verdict == failoverVerdict {
			s.verdict = writesVerdict
		}
		if random.Float64() < pairShare {
			if second, ok := drawAction(random, func(op *operation) bool { return possible(op) && op.release == "" && op.canMeet(first.op) }); ok {
				s.actions = append(s.actions, second)
			}
		}
		now.apply(s)
		steps = append(steps, s)
	}
	return steps
}

func drawAction(random *rand.Rand, possible func(*operation) bool) (a action, ok bool) {
	var deck []*operation
	for _, name := range operationNames() {
		if op := operations[name]; possible(op) {
			deck = append(deck, slices.Repeat([]*operation{op}, op.weight)...)
		}
	}
	if len(deck) == 0 {
		return a, false
	}
	op := deck[random.IntN(len(deck))]
	return action{
		op: op, role: op.roles[random.IntN(len(op.roles))], variant: random.IntN(variants),
		lasting: op.tells != nil && random.Float64() < lastingShare,
	}, true
}

func TestGeneratedStepsReplay(t *testing.T) {
	drawn := map[string]bool{}
	for seed := range uint64(200) {
		steps := generate(seed, historyLength)
		text := formatSteps(steps)
		parsed, err := parseSteps(text)
		if err != nil || formatSteps(parsed) != text || formatSteps(generate(seed, historyLength)) != text {
			t.Fatalf("seed %d drew %s, which is read as %s: %v", seed, text, formatSteps(parsed), err)
		}
		for _, s := range steps {
			for _, a := range s.actions {
				drawn[a.op.name] = true
			}
		}
	}
	for _, name := range operationNames() {
		if !drawn[name] {
			t.Errorf("%s is never drawn", name)
		}
	}
}

func TestInvalidStepsAreRefused(t *testing.T) {
	for _, text := range []string{"nothing", "dump:nothing", "dump/lasting", "reinit/primary", "leave", "join+replace-host", "dump+switchover+reboot"} {
		if _, err := parseSteps(text); err == nil {
			t.Errorf("%q was accepted", text)
		}
	}
}
