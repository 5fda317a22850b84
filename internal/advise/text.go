package advise

import (
	"fmt"
	"slices"
	"strings"
	"text/tabwriter"

	"github.com/holdfast-db/holdfast/internal/text/termtext"
)

func paragraph(text string) string { return termtext.Fit(text, 6) }

// Text gives the recommendation, the table and the reasons. verbose adds the basis of each figure.
func (a *Advice) Text(verbose bool) string {
	text := a.answer() + "\n" + paragraph("Needs: "+a.Needs.text()+".")
	for _, input := range a.Inputs {
		text += paragraph("From " + input + ".")
	}
	text += "\n" + a.table() + "\n" +
		"meas: measured by you; pred: predicted; publ: published, on other machines; *: simulated.\n" +
		paragraph(fmt.Sprintf("Prices and months until the local disk is full: predicted from the %s list of %s.", a.Prices.Provider, a.Prices.Date))
	if len(a.Inputs) == 0 {
		text += "To use your own numbers, add --from with the output of `holdfast measure disk PATH --json`.\n"
	}
	if a.Needs.Engine == Postgres && !a.calibrated && slices.ContainsFunc(a.Setups, func(o Option) bool { return o.Commit.HighMs > 0 }) {
		text += "A range allows for other CPUs. To narrow it, add --from with `holdfast measure postgres --json`.\n"
	}
	text += "\nNot recommended:\n" + a.rejections()
	if verbose {
		for _, o := range a.Setups {
			text += "\n" + paragraph(fmt.Sprintf("%s: %s (%s)", o.Name, o.Title, o.Cost.ServerType)) +
				paragraph("  commit:    "+o.Commit.Basis) + paragraph("  host loss: "+o.HostLoss.Basis) +
				paragraph("  site loss: "+o.SiteLoss.Basis) + paragraph("  downtime:  "+o.Downtime.Basis) +
				paragraph(fmt.Sprintf("  requests:  %.0f PUTs and LISTs and %.0f GETs a month, %.2f %s", o.Cost.Puts, o.Cost.Gets, o.Cost.Requests, a.Prices.Currency))
		}
	}
	return text
}

func (a *Advice) answer() string {
	if o := a.Option(a.Recommended); o != nil {
		text := paragraph(fmt.Sprintf("Use %s: %s.", o.Name, o.Title))
		for _, note := range o.Notes {
			text += paragraph("- " + note)
		}
		return text
	}
	if o := a.Option(a.Nearest); o != nil {
		return "No setup meets these needs.\n" + paragraph(fmt.Sprintf("The nearest is %s: %s.", o.Name, o.Title)) +
			paragraph("What it misses: "+strings.Join(o.Reasons, "; ")+".")
	}
	return "No setup meets these needs: every one is ruled out. Remove a --without.\n"
}

func (n Needs) text() string {
	parts := []string{string(n.Engine) + map[bool]string{false: " on plain hosts", true: " on Kubernetes"}[n.Kubernetes], number(n.SizeGB) + " GB"}
	if n.GrowthGB > 0 {
		parts[1] += " plus " + number(n.GrowthGB) + " GB a month"
	}
	names := []string{"loss", "site loss", "downtime", "commit"}
	for i, limit := range []*float64{n.MaxLossMs, n.MaxSiteLossMs, n.MaxDowntimeMs, n.MaxCommitMs} {
		if limit != nil && *limit == 0 {
			parts = append(parts, "no "+names[i])
		} else if limit != nil {
			parts = append(parts, names[i]+" up to "+duration(*limit))
		}
	}
	if n.OnlineMaintenance {
		parts = append(parts, "online maintenance")
	}
	return strings.Join(parts, ", ")
}

func (a *Advice) table() string {
	var b strings.Builder
	w := tabwriter.NewWriter(&b, 0, 0, 2, ' ', 0)
	fmt.Fprintf(w, "\tcommit\tloss: host\tloss: site\tdowntime:\t\t%s/\tmonths\n", termtext.Tail(a.Prices.Currency, 8))
	fmt.Fprint(w, "  setup\tlatency\tfails\tfails\thost fails\thosts\tmonth\tleft\n")
	for _, o := range a.Setups {
		mark, full := " ", "-"
		if o.Name == a.Recommended {
			mark = ">"
		}
		if months := o.Cost.MonthsUntilFull; months != nil && *months > 120 {
			full = ">120"
		} else if months != nil {
			full = number(*months)
		}
		fmt.Fprintf(w, "%s %s\t%s\t%s\t%s\t%s\t%d\t%s\t%s\n", mark, o.Name,
			o.Commit.marked(), o.HostLoss.marked(), o.SiteLoss.marked(), o.Downtime.marked(), o.Cost.Servers, o.Cost.text(), full)
	}
	_ = w.Flush() // a Builder cannot fail
	return b.String()
}

func (f Figure) marked() string {
	if f.Unbounded && f.Source == Predicted {
		return f.String() // by design
	}
	text := f.String() + " " + string(f.Source)[:4]
	if f.Simulated {
		text += "*"
	}
	return text
}

// rejections has one entry for all setups with the same reasons.
func (a *Advice) rejections() (text string) {
	var order []string
	names := map[string][]string{}
	for _, o := range a.Setups {
		why := strings.Join(o.Reasons, "; ")
		if names[why] = append(names[why], o.Name); why != "" && !slices.Contains(order, why) {
			order = append(order, why)
		}
	}
	for _, why := range order {
		text += paragraph("- " + strings.Join(names[why], ", ") + ": " + why + ".")
	}
	return text
}
