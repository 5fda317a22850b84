//go:build linux

package datacmd

import (
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/node/pgimport"
	"github.com/holdfast-db/holdfast/internal/text/termtext"
	"github.com/holdfast-db/holdfast/internal/text/units"
)

func printImportReport(w io.Writer, r *pgimport.Report) {
	fmt.Fprintf(w, "Source: %s", r.Source)
	if r.Bytes > 0 {
		fmt.Fprintf(w, " (%s, tables: %d)", units.Bytes(r.Bytes), r.Tables)
	}
	fmt.Fprintf(w, "\nTarget: database %s\n", r.Database)
	printItems(w, "Notes", r.Notes)
	printObstacles(w, r.Obstacles)
}

// printObstacles prints a fix that several obstacles share once, and their statements as one script.
func printObstacles(w io.Writer, obstacles []pgimport.Obstacle) {
	if len(obstacles) == 0 {
		return
	}
	var script, fixes []string
	for _, o := range obstacles {
		if o.SQL != "" {
			script = append(script, termtext.Clean(o.SQL))
		}
	}
	scripted := len(script) > 1
	problems := map[string][]string{} // by fix
	for _, o := range obstacles {
		if scripted && o.SQL != "" {
			o.Fix = "run the script below"
		}
		if problems[o.Fix] == nil {
			fixes = append(fixes, o.Fix)
		}
		problems[o.Fix] = append(problems[o.Fix], o.Problem)
	}
	const shown = 5
	fmt.Fprintln(w, "\nObstacles:")
	for _, fix := range fixes {
		all := problems[fix]
		for _, problem := range all[:min(len(all), shown)] {
			fmt.Fprintf(w, "- %s\n", termtext.Clean(problem))
		}
		if len(all) > shown {
			fmt.Fprintf(w, "- and %d more, which --json lists\n", len(all)-shown)
		}
		fmt.Fprintf(w, "  Fix: %s\n", termtext.Clean(fix))
	}
	if scripted {
		fmt.Fprintf(w, "\nRun this in the source database, as the owner of the tables. Each statement locks its table briefly.\n  SET lock_timeout = '5s';\n  %s\n",
			strings.Join(script, "\n  "))
	}
}

func printItems(w io.Writer, title string, items []string) {
	if len(items) > 0 {
		fmt.Fprintf(w, "\n%s:\n", title)
	}
	for _, item := range items {
		fmt.Fprintf(w, "- %s\n", termtext.Clean(item))
	}
}

func printImportStatus(w io.Writer, s pgimport.Status) {
	if s.Phase == pgimport.PhaseNone {
		fmt.Fprintln(w, "There is no import. Begin one with `holdfast import start SOURCE_DSN`.")
		return
	}
	line := func(label, text string) {
		if text != "" {
			fmt.Fprintf(w, "%-14s%s\n", label+":", termtext.Clean(text))
		}
	}
	line("Import", s.Source+" into database "+s.Database)
	phase := string(s.Phase)
	if s.Step != "" {
		phase += " (" + s.Step + ")"
	}
	line("Phase", phase)
	if s.CopiedBytes != nil {
		line("Progress", fmt.Sprintf("%s of about %s", units.Bytes(*s.CopiedBytes), units.Bytes(s.SourceBytes)))
	}
	if s.LagBytes != nil && s.LagSeconds != nil {
		line("Lag", fmt.Sprintf("%s, %.1f s", units.Bytes(*s.LagBytes), *s.LagSeconds))
	}
	if s.RetainedWALBytes != nil {
		line("Retained WAL", units.Bytes(*s.RetainedWALBytes)+" on the source")
	}
	if !s.Opened.IsZero() {
		line("Cutover", s.Opened.Format(time.RFC3339))
	}
	line("Started over", s.Restarted)
	line("Error", s.Error)
	line("Apply error", s.ApplyError)
	line("No password", strings.Join(s.RolesWithoutPassword, ", "))
	if s.Ready {
		line("Ready", "yes; run `holdfast import cutover`")
	} else if s.Phase.Active() && !s.Phase.Opened() {
		line("Ready", "no")
	}
	printItems(w, "Not ready because", s.Blockers)
	printItems(w, "Notes", s.Notes)
	if s.Phase.Opened() {
		printGoBack(w, s)
	} else if s.Error != "" {
		printSQL(w, "If the agent cannot reopen the source, run this in another of its databases:", s.ReopenSQL)
	}
	printLeftovers(w, s)
}

func printSQL(w io.Writer, title string, statements []string) {
	if len(statements) > 0 {
		fmt.Fprintf(w, "\n%s\n  %s;\n", title, strings.Join(statements, ";\n  "))
	}
}

func printGoBack(w io.Writer, s pgimport.Status) {
	printSQL(w, "To go back, stop the application and run this on the source, in another database if you can.\n"+
		"The source does not have the writes made after the cutover.", s.ReopenSQL)
}

func printLeftovers(w io.Writer, s pgimport.Status) {
	printSQL(w, "Run this in the source database. A slot that is left there retains WAL until the disk is full.", s.CleanupSQL)
}
