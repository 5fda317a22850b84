package history

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/measure/diagnose"
	"github.com/holdfast-db/holdfast/internal/text/units"
)

// scene is what one window shows.
type scene struct {
	departures
	base       Incident          // its time, member and cost
	verdict    *diagnose.Verdict // on latency; nil unless the window was slow
	clues      diagnose.Clues
	stalled    bool // an acute finding keeps clients waiting
	statements []diagnose.Usage
}

var (
	// ofOwnWork are the verdicts that a statement's usual work can bring about.
	ofOwnWork = []string{diagnose.CauseCPU, diagnose.CauseCPUWork, diagnose.CauseScans, diagnose.CauseReads, diagnose.CauseIOPS, diagnose.CauseWrites,
		diagnose.CauseVacuum, diagnose.CauseVacuumBehind}
	ofCommits = []string{diagnose.CauseReplication, diagnose.CauseFlush}
	// ofLocks are the verdicts under which a statement's time is spent waiting for another's.
	ofLocks = []string{diagnose.CauseRowLocks, diagnose.CauseNotify, diagnose.CauseOtherLocks}
)

func (s scene) verdictIs(causes ...[]string) bool {
	return s.verdict != nil && slices.Contains(slices.Concat(causes...), s.verdict.Cause)
}

// blame returns the one incident that explains a window's latency, or nil. A verdict says where the
// time went, which is an effect if a statement, the traffic or another program explains it.
func (j *judge) blame(s scene) *Incident {
	i := j.blameStatement(s)
	if i == nil {
		i = s.blameLoad()
	}
	if i == nil && len(s.slower) > 0 && !s.stalled && (s.verdict == nil || s.verdictIs(noBottleneck, []string{diagnose.CauseCPUWork})) && s.slower[0].addedS() >= s.allS/3 {
		i = new(j.culprit(s.slower[0], s.clues, s.base.From).incident(s.base))
	}
	switch {
	case i == nil && s.verdict == nil:
		return nil
	case i == nil:
		i = new(verdictIncident(s.base, *s.verdict))
		s.addStatementEvidence(i)
		i.JustBefore = told(j.plans.ofServer(s.base.From.Add(-time.Minute)))
	case s.verdict != nil && !s.verdictIs(noBottleneck, backlogs):
		i.addEffects(effectOf(verdictIncident(s.base, *s.verdict)))
	}
	return i
}

// blameStatement looks first at those that have changed by themselves, and then at one that has come on top.
func (j *judge) blameStatement(s scene) *Incident {
	var worksMore *culprit
	for _, x := range s.slower {
		c := j.culprit(x, s.clues, s.base.From)
		if x.addedS() < s.allS/10 {
			break
		}
		// Without more work, a change explains only time that went to the CPU.
		computes := !s.stalled && !s.verdictIs(ofLocks, ofCommits) && x.addedS() >= s.allS/3
		changedItself := x.worksMore() || computes && (c.planChanged() || c.schemaChange() != nil)
		if changedItself && c.rootCause() != nil {
			return new(c.incident(s.base))
		}
		if worksMore == nil && x.worksMore() {
			worksMore = &c
		}
	}
	if s.verdictIs(ofLocks, []string{diagnose.CauseCheckpoints}) || s.clues.DiskShared {
		return nil
	}
	if worksMore != nil && !s.stalled {
		return new(worksMore.incident(s.base))
	}
	if s.surge != nil && !s.stalled && s.surge.WALBytes/s.surge.Calls*s.surge.rate < heavyWAL {
		if c := j.culprit(*s.surge, s.clues, s.base.From); c.rootCause() != nil && s.verdict != nil {
			return new(c.incident(s.base))
		}
		return new(s.surgeIncident())
	}
	if s.heavy == nil || s.verdict == nil {
		return nil
	}
	c := j.culprit(*s.heavy, s.clues, s.base.From)
	cameOnTop := c.risen && (!c.slower || !s.verdictIs(ofCommits))
	// One that was always heavy is to blame only if nothing else has changed, or its own fault is proven.
	isUnchanged := !s.moreTraffic() && !c.slower
	isToBlame := isUnchanged && (s.clues.OthersShare < 0.5 || c.rootCause() != nil)
	if cameOnTop || s.verdictIs(ofOwnWork) && isToBlame {
		return new(c.incident(s.base))
	}
	return nil
}

func (s scene) surgeIncident() Incident {
	i := s.base
	i.Changed = true
	i.Finding = diagnose.Finding{Cause: CauseSurge, Advice: surgeAdvice, Sessions: []diagnose.Session{s.surge.session()},
		Text: fmt.Sprintf("One statement ran %.0f times a second, against %s before. A call took %s ms.",
			s.surge.rate, figure(s.surge.usualRate), figure(s.surge.MeanMs()))}
	return i
}

// blameLoad explains a shortage that no statement does.
func (s scene) blameLoad() *Incident {
	i := s.base
	short := s.verdictIs(noBottleneck, []string{diagnose.CauseCPU, diagnose.CauseCPUWork, diagnose.CauseScans})
	switch {
	case s.stalled:
		return nil
	case s.moreTraffic() && (short || s.verdictIs(ofCommits)):
		i.Finding = diagnose.Finding{Cause: CauseTraffic, Text: fmt.Sprintf("Clients sent %.0f statements a second, against %.0f before. No single statement explains it.", s.rate, s.usualRate),
			Advice: "Find out where the traffic came from. If it is wanted, cap the application's pools or add CPUs."}
	case (short || len(s.slower) > 0 && s.verdict == nil) && s.clues.OthersShare >= 0.5 && !s.clues.DiskShared:
		i.Finding = diagnose.Finding{Cause: CauseOthers, Text: fmt.Sprintf("Other programs on the host took %.0f %% of the CPU time", 100*s.clues.OthersShare),
			Advice: "Move that work to another host or time, or run it with nice."}
		if len(s.clues.Others) > 0 {
			i.Text += ", mostly processes named " + strings.Join(s.clues.Others, " and ")
		}
		i.Text += "."
	default:
		return nil
	}
	return &i
}

// addStatementEvidence adds to a verdict what the statements' totals say.
func (s scene) addStatementEvidence(i *Incident) {
	if x := s.heavy; i.Cause == diagnose.CauseCheckpoints && x != nil && x.WALBytes > 0 {
		i.Text += fmt.Sprintf(" One statement wrote %s of WAL a second.", units.Bytes(x.WALBytes/x.Calls*x.rate))
		i.Sessions = []diagnose.Session{x.session()}
	}
	set := statementSet{}
	for _, u := range s.statements {
		set.addOne(Statement{Usage: u})
	}
	const fewestSamples = 5
	all := set.costliest()
	if len(all) == 0 || i.Cause != diagnose.CauseCPU && i.Cause != diagnose.CauseCPUWork {
		return
	}
	x := all[0]
	mostlyOutsideExecution := x.LongestS < 1 && x.SampledS-x.LockS >= max(fewestSamples, 4*x.Ms/1000)
	if x.Calls >= fewestSamples && mostlyOutsideExecution && strings.HasPrefix(strings.ToUpper(x.Text), "SELECT") {
		i.Text += fmt.Sprintf(" A statement was seen for %.0f s, but executed for only %.1f s, so the rest went to planning it.", x.SampledS, x.Ms/1000)
		i.Sessions = []diagnose.Session{{User: x.Role, Database: x.Database, Statement: x.Text}}
		i.Advice = "Check its planning time with EXPLAIN (SUMMARY). Look for many partitions that cannot be pruned, many joins or long lists, and prepare it."
	}
}
