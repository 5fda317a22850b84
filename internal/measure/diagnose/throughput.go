package diagnose

import (
	"context"
	"maps"
	"math"
	"slices"
)

// pg_stat_database is a poor source for a light load. It lags by a second, and since
// PostgreSQL 15 it omits sessions that touch no table. Each backend also numbers its
// transactions (the virtual transaction id), and that number is always current.

var progressProbe = probe{name: "per-session transaction counts", sql: `SELECT jsonb_build_object('pid', a.pid,
 'number', split_part(l.virtualxid, '/', 2), 'start', extract(epoch FROM a.xact_start), 'now', extract(epoch FROM clock_timestamp()))::text
 FROM pg_catalog.pg_stat_get_activity(NULL) a LEFT JOIN pg_catalog.pg_locks l ON l.pid = a.pid AND l.virtualxid = l.virtualtransaction
 WHERE a.backend_type = 'client backend' AND a.pid <> pg_backend_pid() AND (a.xact_start IS NOT NULL OR a.state_change > now() - interval '100 ms')`}

// lightLoadTPS is the counted rate above which pg_locks is not worth its cost.
const lightLoadTPS = 200

func (c *collector) readProgress(ctx context.Context) error {
	t := c.ev.Ticks
	// Behind a pooler, our own transactions would advance other sessions' numbers.
	if c.s.id.pooler || len(t) == 0 {
		return nil
	}
	if p, q := t[max(len(t)-2, 0)], t[len(t)-1]; counted(p, q) > lightLoadTPS*(q.At-p.At).Seconds() {
		return nil
	}
	rows, err := c.poll(ctx, progressProbe)
	for _, r := range rows {
		pid, now := int(mustNum(r, "pid")), mustNum(r, "now")
		p, known := c.ev.Progress[pid]
		if !known {
			p.From = now
		}
		p.To = now
		if number, ok := r.Num("number"); ok {
			p.Last = Sighting{Number: number, Start: mustNum(r, "start"), At: now}
			if p.First.At == 0 {
				p.First = p.Last
			}
		}
		c.ev.Progress[pid] = p
	}
	return err
}

// Progress tracks one session. Times are Unix seconds on the server's clock.
type Progress struct {
	From, To    float64  // first and last seen in use
	First, Last Sighting // first and last seen inside a transaction
}

// Sighting is a session's transaction, seen At some time after its Start.
type Sighting struct{ Number, Start, At float64 }

// rate returns the session's transactions per second over span. It is exact if the
// session ran throughout and the transactions at both ends were of ordinary length.
func (p Progress) rate(span float64) (tps float64, exact bool) {
	n, seen := p.Last.Number-p.First.Number, p.Last.At-p.First.At
	if n <= 0 || seen <= 0 {
		return 0, false
	}
	period := (p.Last.Start - p.First.Start) / n
	oldest := max(p.First.At-p.First.Start, p.Last.At-p.Last.Start)
	if n >= 2 && period > 0 && p.To-p.From >= 0.9*span && seen >= span/2 && oldest <= 1.5*period {
		return 1 / period, true
	}
	return n / seen * (p.To - p.From) / span, false
}

// refineTPS replaces the counted rate where the sessions give a better one.
func (a *assessor) refineTPS() {
	var total, exact, proven, sessions float64
	for _, pid := range slices.Sorted(maps.Keys(a.e.Progress)) {
		p := a.e.Progress[pid]
		tps, isExact := p.rate(a.span)
		proven += max(p.Last.Number-p.First.Number, 0) / a.span
		total += tps
		if isExact {
			exact += tps
			sessions++
		}
	}
	lag := (total + sessions) / a.span // the counters can be off by a second, and by one transaction per session
	// total is extrapolated and overstates bursts, so only the proven count can refute the counters.
	a.uncounted = proven > 1.1*a.tps+proven/a.span
	a.exactTPS = total > 0 && exact >= 0.95*total && (a.uncounted || math.Abs(a.tps-total) <= lag)
	if a.uncounted || a.exactTPS {
		a.tps = total
	}
}

// counted is the number of client transactions that the server counted between two ticks.
func counted(p, q Tick) float64 { return q.Xacts - p.Xacts - float64(q.OwnXacts-p.OwnXacts) }

// countersStalled reports whether, in at least half of the seconds, the counters stood
// still although the samples saw transactions end.
func (a *assessor) countersStalled() bool {
	ended := func(g Group) bool { return g.Backend == clientBackend && g.State == "idle" && g.Idle == IdleBrief }
	t, samples, stalled := a.e.Ticks, a.e.Samples, 0
	for i := 1; i < len(t); i++ {
		seen := 0
		for ; len(samples) > 0 && samples[0].At < t[i].At; samples = samples[1:] {
			if slices.ContainsFunc(samples[0].Groups, ended) {
				seen++
			}
		}
		if seen >= 2 && counted(t[i-1], t[i]) <= 0 {
			stalled++
		}
	}
	return stalled >= max(2, len(t)/2)
}
