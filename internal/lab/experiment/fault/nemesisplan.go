package fault

import (
	"math"
	"math/rand/v2"
	"slices"
	"time"
)

// The kinds of faults that a nemesis draws from.
const (
	kindPower        = "power"         // a host loses its power and gets it back
	kindFreeze       = "freeze"        // every program of a host stops and goes on
	kindAgentFreeze  = "agent-freeze"  // its agent alone does
	kindAgentKill    = "agent-kill"    // the agent dies; a service manager starts it again
	kindPostgresKill = "postgres-kill" // the server's postmaster dies
	kindPartition    = "partition"     // a host is cut off from the others of the setup
	kindDiskHang     = "disk-hang"     // a host's disk answers nothing
	kindSwitchover   = "switchover"    // the setup is asked for another primary
)

// faultKinds with how often each is drawn. A loss of power is what most setups
// are made for, so it comes most often.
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
	at   time.Duration // from the beginning
	hold time.Duration // 0 for what does not last
	role int           // whom: 0 the primary, else a standby, as they are then
	ways string        // of a partition
}

func (s plannedFault) end() time.Duration { return s.at + s.hold }

const (
	shortestHold = 200 * time.Millisecond
	firstFaultAt = time.Second
	overlapShare = 0.25 // of strokes begin while another one lasts
	primaryShare = 0.5  // of strokes are at the primary
)

// planNemesis draws faults for a time of length, on a setup of so many hosts that
// needs up to heals to fail over. At most two last at a time, and never on one
// host; after both the setup is left alone for a while. It is a function of
// its arguments alone.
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
		// As many short ones as long ones: each factor is as likely as any other.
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

// planStep is the beginning or the end of a stroke.
type planStep struct {
	at     time.Duration
	fault  int
	begins bool
}

// planSteps are those of a plan, in order.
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
