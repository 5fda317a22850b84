package change

import (
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/cluster"
)

func TestPlanReplay(t *testing.T) {
	first := []cluster.Branch{{Timeline: 1}}
	second := []cluster.Branch{{Timeline: 1}, {Timeline: 2, Fork: 50}}
	other := []cluster.Branch{{Timeline: 1}, {Timeline: 2, Fork: 40}}
	type ends = map[cluster.Timeline]cluster.LSN
	for name, x := range map[string]struct {
		own, chain, latest     []cluster.Branch
		end, gap               cluster.LSN
		archived               ends
		survivor, selfPromoted bool

		timeline cluster.Timeline
		until    cluster.LSN
		problem  string
	}{
		"behind":                          {own: first, end: 10, chain: first, latest: first, archived: ends{1: 90}, timeline: 1, until: 90},
		"ahead":                           {own: first, end: 95, chain: first, latest: first, archived: ends{1: 90}},
		"an empty archive":                {own: second, end: 60, chain: second, latest: first},
		"a later timeline":                {own: first, end: 10, chain: second, latest: second, archived: ends{1: 70, 2: 90}, timeline: 2, until: 90},
		"only WAL that was given up":      {own: first, end: 10, chain: second, latest: first, archived: ends{1: 70}, timeline: 1, until: 50},
		"past the fork":                   {own: first, end: 60, chain: second, latest: second, archived: ends{1: 70, 2: 55}, problem: "differs"},
		"past the fork of a lost primary": {own: first, end: 60, chain: second, latest: first, archived: ends{1: 50}},
		"a gap":                           {own: first, end: 10, chain: first, latest: first, archived: ends{1: 90}, gap: 30, timeline: 1, until: 30, problem: "gap at 0/1E"},
		"a gap at its end":                {own: first, end: 30, chain: first, latest: first, archived: ends{1: 90}, gap: 30, problem: "gap at 0/1E"},
		"a gap behind it":                 {own: first, end: 40, chain: first, latest: first, archived: ends{1: 90}, gap: 30, timeline: 1, until: 90},
		"an unknown timeline":             {own: first, end: 10, chain: first, latest: second, archived: ends{1: 50, 2: 90}, problem: "timeline 2"},
		"which a survivor has missed":     {own: first, end: 10, chain: first, latest: second, archived: ends{1: 70, 2: 90}, survivor: true, timeline: 2, until: 90},
		"a survivor without a Raft log":   {own: second, end: 60, latest: second, archived: ends{1: 50, 2: 90}, survivor: true, timeline: 2, until: 90},
		"another timeline of that number": {own: first, end: 10, chain: second, latest: other, archived: ends{1: 40, 2: 90}, problem: "timeline 2"},
		"promoted by hand":                {own: second, end: 60, chain: second, latest: second, archived: ends{1: 50, 2: 90}, selfPromoted: true, problem: "differs"},
	} {
		c := Candidate{Postgres: cluster.Postgres{History: x.own, End: x.end, SelfPromoted: x.selfPromoted}, Chain: x.chain, Survivor: x.survivor}
		plan := PlanReplay(c, ArchivedWAL{Latest: x.latest, Span: func(h []cluster.Branch, from cluster.LSN) (reach, end cluster.LSN) {
			end = x.archived[lastOf(h)]
			if x.gap >= from {
				return x.gap, end
			}
			return max(from, end), end
		}})
		if lastOf(plan.History) != x.timeline || plan.Until != x.until || !strings.Contains(plan.Problem, x.problem) || x.problem == "" && plan.Problem != "" {
			t.Errorf("%s: %+v", name, plan)
		}
	}
}
