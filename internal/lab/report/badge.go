package report

import "github.com/holdfast-db/holdfast/internal/lab/result"

// badge shows a verdict as a word and a symbol, so that it does not depend on colour.
type badge struct{ Word, Symbol, Class string }

func (b badge) label() string { return b.Symbol + " " + b.Word }

// newBadge returns a verdict's badge. Without a promise, held is shown as "measured".
func newBadge(verdict string, promised bool) badge {
	switch {
	case verdict == result.Held && !promised:
		return badge{"measured", "•", "measured"}
	case verdict == result.Held:
		return badge{"held", "✓", "held"}
	case verdict == result.Broken:
		return badge{"broken", "✗", "broken"}
	case verdict == result.Invalid:
		return badge{"invalid", "⊘", "invalid"}
	}
	return badge{"unknown", "?", "unknown"}
}

// faultBadge shows a kept promise as "lossy" or "stopped" if the setup lost writes or stayed down.
func faultBadge(verdict string, lost float64, stopped bool) badge {
	switch {
	case verdict == result.Held && lost > 0:
		return badge{"lossy", "!", "lossy"}
	case verdict == result.Held && stopped:
		return badge{"stopped", "■", "lossy"}
	}
	return newBadge(verdict, true)
}

func cellBadge(c *result.Cell, fault bool) badge {
	if fault {
		return faultBadge(c.Verdict, c.Metrics["lost"], c.Stopped())
	}
	return newBadge(c.Verdict, false)
}

func groupBadge(g *result.Group) badge {
	if !g.IsFault() {
		return newBadge(g.Verdict(), false)
	}
	lost, _ := g.Spread("lost")
	return faultBadge(g.Verdict(), lost.Sum, g.Stopped())
}

// badgeOrder lists the badges, most urgent first.
var badgeOrder = []string{"broken", "unknown", "invalid", "stopped", "lossy", "held", "measured"}

// badgeLegend explains every badge.
func badgeLegend() []verdict {
	return []verdict{
		{badge: newBadge(result.Held, true), Sentence: "the setup kept its durability promise and lost nothing"},
		{badge: faultBadge(result.Held, 1, false), Sentence: "it lost writes, within what its promise allows"},
		{badge: faultBadge(result.Held, 0, true), Sentence: "it lost nothing, but stayed down"},
		{badge: newBadge(result.Broken, true), Sentence: "it broke its promise"},
		{badge: newBadge(result.Unknown, true), Sentence: "the lab failed, so there is no result"},
		{badge: newBadge(result.Invalid, true), Sentence: "the measurement is unreliable and was excluded"},
		{badge: newBadge(result.Held, false), Sentence: "no fault was injected"},
	}
}
