//go:build linux

package measurecmd

import (
	"errors"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"github.com/holdfast-db/holdfast/internal/cli/archiveflags"
	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/cli/localnode"
	"github.com/holdfast-db/holdfast/internal/measure/history"
	"github.com/holdfast-db/holdfast/internal/measure/history/text"
	"github.com/holdfast-db/holdfast/internal/measure/indexes"
)

// liveFlags of diagnose have no meaning for the past.
var liveFlags = []string{"host", "port", "username", "dbname", "no-password", "for", "interval", "html", "watch"}

const (
	// momentLength is the time on either side of --at, and nearbyLength that in which it looks for the nearest incident.
	momentLength = 30 * time.Second
	nearbyLength = time.Hour
)

// runPastDiagnose reads the history instead of sampling.
func runPastDiagnose(cmd *cobra.Command, env command.Env, args []string, f diagnoseFlags) error {
	now := time.Now()
	span, err := f.pastSpan(cmd, args, now)
	if err != nil {
		return command.WithCode(command.ExitUsage, err)
	}
	ask := (&localnode.Agent{Config: f.config}).History(env)
	p, err := ask(cmd.Context(), history.Request{Span: span})
	if err != nil {
		return err
	}
	report := text.Incidents(p, now, f.verbose)
	if f.at != "" {
		around, err := ask(cmd.Context(), history.Request{Span: span.Widened(nearbyLength)})
		if err != nil {
			return err
		}
		p.CompleteIncidents(around)
		report = text.Moment(p, around, now)
	}
	p.Statements = nil // `queries` has them
	if err := command.PrintJSONOrText(env.Stdout, f.asJSON, p, report); err != nil {
		return err
	}
	if len(p.Recorded)+len(p.Incidents) == 0 {
		return command.InfraError(command.ErrSilent)
	}
	return nil
}

func (f diagnoseFlags) pastSpan(cmd *cobra.Command, args []string, now time.Time) (span history.Span, err error) {
	if len(args) > 0 {
		return span, errors.New("--since and --at read a holdfast cluster's history, and take no DSN: run on a member, or add --cluster DIR")
	}
	for _, name := range liveFlags {
		if cmd.Flags().Changed(name) {
			return span, fmt.Errorf("--since and --at read a holdfast cluster's history, which covers all its databases: leave out --%s", name)
		}
	}
	if !cmd.Flags().Changed("at") {
		span.From, span.To, err = f.period.Resolve(now)
		return span, err
	}
	if cmd.Flags().Changed("since") || cmd.Flags().Changed("until") {
		return span, errors.New("give either --at, or --since and --until")
	}
	at, err := archiveflags.ParseMoment("--at", f.at, now)
	span = history.Span{From: at, To: at}.Widened(momentLength)
	if at.Equal(at.Truncate(time.Minute)) { // "03:10" means all of that minute
		span.To = at.Add(time.Minute)
	}
	return span, err
}

func newQueriesCmd(env command.Env) *cobra.Command {
	var (
		agent  localnode.Agent
		period archiveflags.Period
		limit  int
		plans  bool
		asJSON bool
	)
	cmd := &cobra.Command{
		Use:   "queries",
		Short: "List the costliest statements, and those that became slower",
		Long: `List the statements that took the most time in a period, on all members of this host's cluster. Then
list those whose calls take at least twice as long as in the week before, and those whose plans have
changed. Statements appear without their values. The members keep 14 days.`,
		Example: "  holdfast queries\n  holdfast queries --since \"yesterday 22:00\" --until 06:00 --limit 20",
		RunE: func(cmd *cobra.Command, _ []string) error {
			now := time.Now()
			from, to, err := period.Resolve(now)
			if err != nil {
				return err
			}
			if limit < 1 {
				return fmt.Errorf("--limit %d: give 1 or more", limit)
			}
			r, err := history.Rank(cmd.Context(), agent.History(env), history.Span{From: from, To: to})
			if err != nil {
				return err
			}
			return command.PrintJSONOrText(env.Stdout, asJSON, queriesJSON(r, limit), text.Ranking(r, now, limit, plans))
		},
	}
	agent.Register(cmd)
	period.Register(cmd, "24h")
	cmd.Flags().IntVar(&limit, "limit", 10, "list this many `statements`")
	cmd.Flags().BoolVar(&plans, "plans", false, "show each statement's plan")
	cmd.Flags().BoolVar(&asJSON, "json", false, "print JSON")
	return cmd
}

func clusterIndexes(env command.Env, config string) indexes.Asker {
	return (&localnode.Agent{Config: config}).Indexes(env)
}

// rankedQueries is the JSON of `queries`.
type rankedQueries struct {
	history.Span
	TotalS      float64              `json:"total_s"`
	Statements  []history.Statement  `json:"statements"`
	Baseline    history.Span         `json:"baseline"`
	Slower      []history.Slowdown   `json:"slower"`
	PlanChanges []history.PlanChange `json:"plan_changes,omitempty"`
	UntotalledS float64              `json:"without_totals_s,omitempty"`
	Missing     []string             `json:"missing,omitempty"`
}

func queriesJSON(r history.Ranking, limit int) rankedQueries {
	return rankedQueries{Span: r.Span, TotalS: history.TotalSeconds(r.Statements), Baseline: r.Baseline, UntotalledS: r.UntotalledS, Missing: r.Missing, PlanChanges: r.PlanChanges,
		Statements: append([]history.Statement{}, r.Statements[:min(limit, len(r.Statements))]...),
		Slower:     append([]history.Slowdown{}, r.Slower[:min(limit, len(r.Slower))]...)}
}
