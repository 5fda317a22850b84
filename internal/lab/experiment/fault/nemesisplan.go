package fault

import (
	"math"
	"math/rand/v2"
	"slices"
	"time"
)

// The kinds of faults that a nemesis draws from.
const (
	kindPower        = "power"         // cut a host's power, then restore it
	kindFreeze       = "freeze"        // suspend every process of a host
	kindAgentFreeze  = "agent-freeze"  // suspend only its agent
	kindAgentKill    = "agent-kill"    // kill the agent; a service manager restarts it
	kindPostgresKill = "postgres-kill" // kill the postmaster
	kindPartition    = "partition"     // isolate a host from the setup's other hosts
	kindDiskHang     = "disk-hang"     // block all I/O on a host's disk
	kindSwitchover   = "switchover"    // request a switchover
)

// faultKinds holds the weight with which each kind is drawn. Power cuts are the most frequent,
// because most setups are designed for them.
var faultKinds = []struct {
	kind   string
	weight int
	lasts  bool
}{
	{kindPower, 5, true}, {kindFreeze, 3, true}, {kindAgentFreeze, 1, true}, {kindAgentKill, 2, false},
	{kindPostgresKill, 3, false}, {kindPartition, 4, true}, {kindDiskHang, 1, true}, {kindSwitchover, 1, false},
}

// plannedFault is one fault of a nemesis.
type plannedFault struct {
	kind string
	at   time.Duration // after the start of the plan
	hold time.Duration // 0 for a fault without a duration
	role int           // 0 is the primary, others are standbys; resolved at injection
	ways string        // of a partition
}

func (s plannedFault) end() time.Duration { return s.at + s.hold }

const (
	shortestHold = 200 * time.Millisecond
	firstFaultAt = time.Second
	overlapShare = 0.25 // probability that a second fault starts during a fault
	primaryShare = 0.5  // probability that a fault hits the primary
)

// planNemesis draws faults for the duration length. heals is the setup's longest failover time.
// At most two faults overlap, never on one host, and a pause follows them.
// The same arguments always give the same plan.
func planNemesis(seed uint64, length time.Duration, hosts int, heals time.Duration) []plannedFault {
	rnd := rand.New(rand.NewPCG(seed, 0x6e656d65736973))
	longest := min(length/4, max(2*time.Second, heals*3/2))
	var plan []plannedFault
	at := firstFaultAt
	for {
		s := drawFault(rnd, hosts, longest)
		s.at = at
		if s.end() > length {
			return plan
		}
		plan = append(plan, s)
		last := s.end()
		if s.hold > 0 && rnd.Float64() < overlapShare {
			o := drawFault(rnd, hosts, longest)
			o.at = s.at + time.Duration(rnd.Float64()*float64(s.hold))
			if o.role == s.role {
				o.role = (o.role + 1) % hosts
			}
			if o.end() <= length {
				plan = append(plan, o)
				last = max(last, o.end())
			}
		}
		at = last + 500*time.Millisecond + time.Duration((0.2+1.3*rnd.Float64())*float64(heals))
	}
}

func drawFault(rnd *rand.Rand, hosts int, longest time.Duration) plannedFault {
	sum := 0
	for _, k := range faultKinds {
		sum += k.weight
	}
	n := rnd.IntN(sum)
	i := 0
	for n >= faultKinds[i].weight {
		n -= faultKinds[i].weight
		i++
	}
	s := plannedFault{kind: faultKinds[i].kind}
	if faultKinds[i].lasts {
		// Durations are log-uniform.
		span := math.Log(max(1, float64(longest)/float64(shortestHold)))
		s.hold = time.Duration(float64(shortestHold) * math.Exp(rnd.Float64()*span)).Round(time.Millisecond)
	}
	if hosts > 1 && rnd.Float64() >= primaryShare {
		s.role = 1 + rnd.IntN(hosts-1)
	}
	if s.kind == kindPartition {
		s.ways = []string{bothWays, fromPrimary, toPrimary}[rnd.IntN(3)]
	}
	return s
}

// planStep is the start or the end of a planned fault.
type planStep struct {
	at     time.Duration
	fault  int
	begins bool
}

// planSteps returns the starts and ends of a plan's faults, in order of time.
func planSteps(plan []plannedFault) []planStep {
	var steps []planStep
	for i, s := range plan {
		steps = append(steps, planStep{s.at, i, true})
		if s.hold > 0 {
			steps = append(steps, planStep{s.end(), i, false})
		}
	}
	slices.SortStableFunc(steps, func(a, b planStep) int { return int(a.at - b.at) })
	return steps
}
