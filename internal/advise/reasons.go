package advise

import (
	"fmt"
	"math"
	"slices"
	"strings"
)

// burden is a drawback that no column of the table shows.
type burden struct{ has, lacks string }

var (
	young       = burden{"holdfast has no production record", "a production record"}
	storage     = burden{"DRBD is a storage layer to operate", "no DRBD to operate"}
	moreParts   = burden{"Patroni needs etcd or an operator, and a backup tool", ""}
	unwatched   = burden{"it has no lag alarm and no fence against a returning primary", ""}
	needsBucket = burden{"it confirms no commit in a bucket outage", "it keeps serving in a bucket outage"}
	ownScript   = burden{"you write the promotion script", ""}
	anotherAPI  = burden{"the application must use an HTTP API", ""}
	callsSync   = burden{"the application must call POST /sync", ""}
	copiedTwice = burden{"the volumes replicate each of the three copies again", ""}
	perDatabase = burden{"each database runs three instances", ""}
)

// column is a figure of the table. Less is better.
type column struct {
	name  string
	value float64
	text  string // as the table shows it
}

func (o *Option) columns() []column {
	figure := func(name string, f Figure) column {
		if f.Unbounded {
			return column{name, math.Inf(1), f.String()}
		}
		return column{name, f.Ms, f.String()}
	}
	return []column{
		figure("commit latency", o.Commit), figure("loss when a host fails", o.HostLoss), figure("loss when the site fails", o.SiteLoss), figure("downtime", o.Downtime),
		{"hosts", float64(o.Cost.Servers), fmt.Sprint(o.Cost.Servers)}, {"price", o.Cost.Monthly, o.Cost.text()},
	}
}

// differences lists how an option differs from the chosen one. Every figure in them is one of the table's.
func (o *Option) differences(chosen *Option) (worse, better []string) {
	theirs := chosen.columns()
	for i, c := range o.columns() {
		text := fmt.Sprintf("%s %s against %s", c.name, c.text, theirs[i].text)
		switch {
		case c.text == theirs[i].text:
		case c.value > theirs[i].value:
			worse = append(worse, text)
		default:
			better = append(better, text)
		}
	}
	if o.Manual && !chosen.Manual {
		worse = append(worse, "a person starts the recovery")
	}
	for _, b := range o.setup.burdens {
		if !slices.Contains(chosen.setup.burdens, b) {
			worse = append(worse, b.has)
		}
	}
	for _, b := range chosen.setup.burdens {
		if !slices.Contains(o.setup.burdens, b) && b.lacks != "" {
			better = append(better, b.lacks)
		}
	}
	return worse, better
}

// compare is the reason against an option that meets the needs.
func (o *Option) compare(chosen *Option) string {
	worse, better := o.differences(chosen)
	text := "meets the needs too"
	if len(worse) > 0 {
		text += ". Worse: " + strings.Join(worse, "; ")
	}
	if len(better) > 0 {
		text += ". Better: " + strings.Join(better, "; ")
	}
	return text
}

// beats reports whether o is better in some figure, and worse in nothing.
func (o *Option) beats(other *Option) bool {
	worse, better := o.differences(other)
	return len(worse) == 0 && len(better) > 0
}

// choose returns the first option that meets the needs, unless a later one beats it.
func choose(options []Option) *Option {
	var chosen *Option
	for i := range options {
		o := &options[i]
		if o.Meets && (chosen == nil || o.beats(chosen)) {
			chosen = o
		}
	}
	return chosen
}
