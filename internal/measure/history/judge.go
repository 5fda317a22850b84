package history

import (
	"cmp"
	"math"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/measure/diagnose"
	"github.com/holdfast-db/holdfast/internal/measure/stats"
)

// judge turns the windows of one member into periods. It does no I/O.
type judge struct {
	member string

	loads, latencies, logins, rollbacks []float64           // of the last hour's windows
	slow                                []diagnose.Evidence // the last windows, while they were slow
	habits                              habits
	plans                               plans
	failingSince                        time.Time // the first of the last windows with many rollbacks, or zero
	scanned                             []string  // of the last window
}

const (
	// rememberedWindows make an hour, against which a window counts as unusual.
	rememberedWindows = int(time.Hour / diagnose.WindowLength)
	// joinedWindows give a verdict on latency as much evidence as diagnose takes by default.
	joinedWindows = 3

	// leastLoad is the mean number of active sessions below which nobody waits much.
	leastLoad = 0.5
	// slowTransactionMs is a mean time in the server that is slow on any day.
	slowTransactionMs = 100
	// unusualFactor is how far above the hour's lower quartile a spike is.
	unusualFactor, unusualLatencyFactor = 3, 2
)

// CauseLoad stands for diagnose's verdicts without a bottleneck, while the load was unusually high.
const CauseLoad = "high load"

var (
	// shortages are incidents however long they have lasted.
	shortages    = []string{diagnose.CauseCheckpoints, diagnose.CauseCPU, diagnose.CauseIOPS, diagnose.CauseScans}
	noBottleneck = []string{diagnose.CauseNone, diagnose.CauseIdle, diagnose.CauseClient, diagnose.CauseUnknown}
	// backlogs are incidents without any load.
	backlogs = []string{diagnose.CauseVacuum, diagnose.CauseVacuumBehind, diagnose.CauseSlot, diagnose.CauseConnections, diagnose.CauseSubscription}
)

// period judges a window.
func (j *judge) period(w diagnose.Window) Period {
	p := Period{Span: Span{w.From.Round(time.Second).UTC(), w.To.Round(time.Second).UTC()}}
	p.PlanChanges = j.plans.learn(w)
	for n := range p.PlanChanges {
		p.PlanChanges[n].Member = j.member
	}
	for _, u := range w.Statements {
		s := Statement{Usage: u}
		if plan := j.plans.statements[u.Text]; plan != nil && plan.read.Equal(w.To) {
			s.Plan = plan.shown()
		}
		p.Statements = append(p.Statements, s)
	}
	e := w.Evidence
	if len(e.Samples) == 0 {
		return p
	}
	e.UnusualLogins = math.Inf(1)
	if len(j.logins) >= 2*joinedWindows {
		e.UnusualLogins = unusualFactor * stats.Quantile(j.logins, 0.5)
	}
	d, load := diagnose.Assess(e), e.Load()
	if load.Peak > 0 {
		remember(&j.logins, d.Clues.LoginRate, unusualFactor)
	}
	p.Points = []Point{point(p.Span, e, d, load)}
	if d.Server.Role == "primary" {
		p.Recorded = []Span{p.Span}
	}
	if !w.HasTotals && load.Peak > 0 {
		p.UntotalledS = p.Length().Seconds()
	}
	base := Incident{Span: p.Span, Member: j.member, Peak: load.Peak, Checkpointing: load.Checkpointing >= 0.5, Vacuuming: load.Vacuums >= 0.5}
	busy := (load.Active() + load.InTransaction) * p.Length().Seconds()
	base.Cost, base.Weight = rounded(max(busy, 1)), rounded(busy)
	if load.Peak > 0 {
		p.Busiest = new(verdictIncident(base, d.Verdict))
	}
	j.scanned = w.Scanned
	s := scene{departures: j.habits.departures(w), base: base, clues: d.Clues, statements: w.Statements,
		stalled: slices.ContainsFunc(d.Acute, func(f diagnose.Finding) bool { return f.Stalls })}
	var windows int
	s.verdict, windows = j.slowVerdict(e, d, load, s.standsOut())
	if s.verdict == nil && s.surge == nil && s.moreTraffic() {
		j.habits.adopt(s.rate)
	}
	s.base.Weight *= float64(max(windows, 1))
	for _, f := range d.Acute {
		p.Incidents = append(p.Incidents, j.withPlan(acuteIncident(base, f, busy)))
	}
	if i := j.blame(s); i != nil {
		p.Incidents = append(p.Incidents, withApplication(*i, e))
	}
	if unusual := remember(&j.rollbacks, valueOf(d.Rates.CommitsRefused), unusualFactor); !unusual || d.Rollbacks == nil {
		j.failingSince = time.Time{}
		return p
	}
	j.failingSince = cmp.Or(j.failingSince, w.From)
	base.Finding, base.Cost, base.Weight = *d.Rollbacks, rounded(busy+p.Length().Seconds()), valueOf(d.Rates.CommitsRefused)
	p.Incidents = append(p.Incidents, j.withFailing(base))
	return p
}

func acuteIncident(i Incident, f diagnose.Finding, busy float64) Incident {
	const lurking = 0.2 // the cost of a second in which nobody waits yet
	f.Advice = withoutPIDs(f.Advice)
	i.Finding, i.Acute, i.Cost, i.Weight = f, true, lurking*i.Length().Seconds(), busy
	if f.Stalls {
		i.Cost = busy + i.Length().Seconds()
	}
	if len(f.Sessions) > 0 && f.Sessions[0].PID != 0 && f.Cause != diagnose.CauseConnections {
		i.Weight = max(f.Sessions[0].StateS, f.Sessions[0].TransactionS) // the last window knows how long it took
	}
	if f.Cause == diagnose.CauseConnections { // the window that saw the most of one client
		i.Weight = 0
		for _, s := range f.Sessions {
			i.Weight = max(i.Weight, float64(s.Count))
		}
	}
	if f.Cause == diagnose.CauseLongStatement && len(f.Sessions) > 0 {
		i.Span = i.union(Span{i.To.Add(-time.Duration(f.Sessions[0].StateS) * time.Second), i.To})
	}
	i.Cost, i.Weight = rounded(i.Cost), rounded(i.Weight)
	return i
}

func verdictIncident(i Incident, v diagnose.Verdict) Incident {
	i.Finding = diagnose.Finding{Cause: v.Cause, Text: strings.Join(v.Sentences, " "), Advice: withoutPIDs(v.Advice)}
	if v.MostSeen != nil {
		i.Sessions = []diagnose.Session{*v.MostSeen}
	}
	if v.Cause == diagnose.CauseNone {
		i.Cause = CauseLoad
	}
	return i
}

var signalledPID = regexp.MustCompile(`(pg_(?:cancel|terminate)_backend)\(\d+\)`)

// withoutPIDs keeps a reader from ending another session, which has the process ID by then.
func withoutPIDs(advice string) string { return signalledPID.ReplaceAllString(advice, "$1(PID)") }

// slowVerdict returns the verdict on latency if it is worth telling, and the number of windows behind it.
func (j *judge) slowVerdict(e diagnose.Evidence, d diagnose.Diagnosis, load diagnose.Load, statementStandsOut bool) (*diagnose.Verdict, int) {
	if !j.isSlow(d, load) && !statementStandsOut {
		j.slow = nil
		return nil, 0
	}
	if n := len(j.slow); n > 0 && !j.slow[n-1].Continues(e) {
		j.slow = nil
	}
	j.slow = append(slices.Clone(j.slow[max(len(j.slow)-joinedWindows+1, 0):]), e)
	joined := j.slow[0]
	for _, next := range j.slow[1:] {
		joined = diagnose.Join(joined, next)
	}
	if len(j.slow) > 1 {
		if v := latencyVerdict(diagnose.Assess(joined)); v != nil {
			return v, len(j.slow)
		}
	}
	return latencyVerdict(d), 1
}

// latencyVerdict is nil if the acute findings say it all.
func latencyVerdict(d diagnose.Diagnosis) *diagnose.Verdict {
	if len(d.Acute) > 0 {
		return d.Bottleneck
	}
	return &d.Verdict
}

// isSlow tells an incident from an ordinary day, on which diagnose names a bottleneck too.
func (j *judge) isSlow(d diagnose.Diagnosis, load diagnose.Load) bool {
	sessions := load.Active() + load.InTransaction
	unusualLoad := remember(&j.loads, sessions, unusualFactor)
	// More sessions alone are the morning's traffic, as long as each transaction is as fast as before.
	const crowdedFactor = 1.5
	crowded := d.Clues.OthersShare >= 0.5 && len(d.Clues.Others) > 0 && len(j.latencies) > 0 && valueOf(d.ServerMs) > crowdedFactor*stats.Quantile(j.latencies, 0.25)
	unusualLatency := d.ServerMs != nil && remember(&j.latencies, *d.ServerMs, unusualLatencyFactor)
	v := latencyVerdict(d)
	switch {
	case v == nil || v.Cause == diagnose.CauseIdle || v.Cause == diagnose.CauseRollbacks: // period judges those by themselves
		return false
	case slices.Contains(backlogs, v.Cause) && d.Server.Role == "primary":
		return true
	case crowded && valueOf(d.Rates.TPS) >= 1:
		return true
	case sessions < leastLoad || v.Cause == diagnose.CauseUnknown && len(d.Breakdown) == 0:
		return false
	case v.Cause == diagnose.CauseClient:
		return unusualLoad && load.InTransaction >= 2*leastLoad
	}
	queues := d.Host != nil && sessions >= 2*float64(d.Host.Cores)
	slowTransactions := d.ServerMs == nil || *d.ServerMs >= slowTransactionMs
	return unusualLoad && unusualLatency || queues || slowTransactions || slices.Contains(shortages, v.Cause)
}

// remember adds a value to an hour's, and reports whether it is far above those.
func remember(hour *[]float64, value, factor float64) (unusual bool) {
	unusual = len(*hour) > 0 && value > factor*stats.Quantile(*hour, 0.25)
	*hour = append((*hour)[max(len(*hour)-rememberedWindows+1, 0):], value)
	return unusual
}

func point(span Span, e diagnose.Evidence, d diagnose.Diagnosis, load diagnose.Load) Point {
	seconds := span.Length().Seconds()
	p := Point{Unix: span.From.Unix(), Load: map[string]float64{}, Peak: load.Peak, Transactions: math.Round(valueOf(d.Rates.TPS) * seconds)}
	for part, sessions := range load.Parts {
		p.Load[part] = rounded(sessions * seconds)
	}
	if h := d.Host; h != nil && h.Data != nil {
		p.DiskSize, p.DiskFree = e.Host.Data.Size, e.Host.Data.Free
		p.ReadMs, p.WriteMs = valueOf(h.Data.ReadMs), valueOf(h.Data.WriteMs)
	}
	if d.Server.Role == "primary" {
		p.PrimaryS, p.WALBytes, p.FlushMs = seconds, math.Round(valueOf(d.Rates.WALBytesPerS)*seconds), valueOf(d.Storage.FlushMs)
		p.CheckpointS, p.VacuumS, p.LagBytes = rounded(load.Checkpointing*seconds), rounded(load.Vacuums*seconds), load.LagBytes
	}
	return p
}

func valueOf(p *float64) float64 {
	if p == nil {
		return 0
	}
	return *p
}

// rounded keeps records short.
func rounded(v float64) float64 { return math.Round(v*100) / 100 }
