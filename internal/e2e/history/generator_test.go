package history

import (
	"math/rand/v2"
	"reflect"
	"slices"
	"testing"
)

// The generator's odds.
const (
	calmShare     = 0.25 // of the histories have no fault, so that no warning is excused
	releaseShare  = 0.3  // of the histories start on an earlier release
	requiredShare = 0.3  // of the histories start in mode required
	fiveShare     = 0.2  // of the histories start with five members
	pairShare     = 0.5  // of the steps have two actions
	lastingShare  = 0.25 // of the actions that can last until they are told
	variants      = 10_000
)

// generate draws a history. It depends only on its arguments and on the set of operations.
func generate(seed uint64, length int) scenario {
	random := rand.New(rand.NewPCG(seed, 0))
	calm, fromRelease := random.Float64() < calmShare, random.Float64() < releaseShare
	drawn := scenario{start: defaultStart}
	drawn.start.required = random.Float64() < requiredShare
	if random.Float64() < fiveShare {
		drawn.start.members = maxMembers
	}
	for now := drawn.start.shape(); now.steps < length; {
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
		drawn.steps = append(drawn.steps, s)
	}
	return drawn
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
		generated := generate(seed, historyLength)
		text := generated.String()
		parsed, err := parseScenario(text)
		if err != nil || !reflect.DeepEqual(parsed, generated) || generate(seed, historyLength).String() != text {
			t.Fatalf("seed %d drew %s, which is read as %s: %v", seed, text, parsed, err)
		}
		drawn[parsed.start.String()] = true
		for _, s := range parsed.steps {
			for _, a := range s.actions {
				drawn[a.op.name] = true
			}
		}
	}
	for _, name := range append(operationNames(), "start", "start/required", "start/5-members", "start/required/5-members") {
		if !drawn[name] {
			t.Errorf("%s is never drawn", name)
		}
	}
}

func TestInvalidStepsAreRefused(t *testing.T) {
	for _, text := range []string{
		"nothing", "dump:nothing", "dump/lasting", "reinit/primary", "leave", "join+replace-host", "dump+switchover+reboot", "rollback+migration",
		"dump start", "start/5", "start/6-members", "start/pg", "start/5-members join", "start/pg13 major-upgrade",
	} {
		_, err := parseScenario(text)
		if err == nil {
			t.Errorf("%q was accepted", text)
		}
	}
}
