//go:build linux

package datacmd

import (
	"fmt"
	"slices"
	"strings"
	"time"
	"unicode"

	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/postgres/undo"
)

// shownItems bounds each list. JSON has all.
const shownItems = 20

func tableText(t undo.TableChange) string {
	var parts []string
	add := func(applies bool, text string) {
		if applies {
			parts = append(parts, text)
		}
	}
	add(t.Recreate && t.PutBack == 0, "bring back the table")
	add(t.Recreate && t.PutBack > 0, "bring back the table with "+rows(t.PutBack))
	add(!t.Recreate && t.PutBack > 0, "put back "+rows(t.PutBack))
	add(t.Remove > 0, "remove "+rows(t.Remove))
	add(t.Restore > 0, "restore "+strings.Join(t.Columns, ", ")+" in "+rows(t.Restore))
	add(len(t.DroppedColumns) > 0, "bring back the column "+strings.Join(t.DroppedColumns, ", ")+" with its values in "+rows(t.Refill))
	return strings.Join(parts, "; ")
}

func changesText(p undo.Plan) (text string) {
	var table [][]string
	for _, t := range p.Tables {
		if t.Changes() {
			table = append(table, []string{"  " + t.Table, tableText(t)})
		}
	}
	if len(table) > 0 {
		text = "\n" + command.Columns(table)
	}
	return text + listText("Also bring back:", p.Objects)
}

func listText(title string, items []string) string {
	if len(items) == 0 {
		return ""
	}
	if more := len(items) - shownItems; more > 0 {
		items = append(slices.Clone(items[:shownItems]), fmt.Sprintf("and %d more, which --json lists", more))
	}
	return "\n" + title + "\n  " + strings.Join(items, "\n  ") + "\n"
}

func conflictsText(p undo.Plan) (text string) {
	for _, t := range p.Tables {
		var lines []string
		for _, c := range p.Conflicts {
			if c.Table == t.Table && t.Conflicts > 0 && len(lines) < shownItems/2 {
				lines = append(lines, strings.TrimPrefix(printable(c.Key)+": "+c.Reason, ": "))
			}
		}
		if more := t.Conflicts - int64(len(lines)); more > 0 {
			lines = append(lines, fmt.Sprint("and ", more, " more"))
		}
		text += listText(fmt.Sprintf("Conflicts in %s (%s):", t.Table, rows(t.Conflicts)), lines)
	}
	return text
}

// printable keeps a key's control characters from the terminal.
func printable(text string) string {
	return strings.Map(func(r rune) rune {
		if unicode.IsControl(r) {
			return '?'
		}
		return r
	}, text)
}

func remainderText(p undo.Plan) string {
	return listText("Left out, as you asked:", p.LeftOut) + listText("Cannot be undone:", p.NotUndone)
}

// planText is what the user agrees to.
func planText(p undo.Plan) string {
	at := p.Committed.Local().Format(time.DateTime + " MST")
	text := fmt.Sprintf("Transaction %d committed in %s at %s.", p.XID, p.Database, at)
	if p.LastXID != 0 {
		text = fmt.Sprintf("A series of %d transactions committed in %s from %s until %s.", p.Transactions, p.Database, at, p.Until.Local().Format(time.TimeOnly))
	}
	isSettled := !p.Changes() && p.ConflictCount() == 0
	switch {
	case p.Changes():
		text += " To undo it:\n" + changesText(p)
	case isSettled && p.UndoneBy != 0:
		text += fmt.Sprintf(" Transaction %d has undone it already, so there is nothing to do.\n", p.UndoneBy)
	case isSettled && len(p.NotUndone) == 0:
		text += " Its rows are as they were before it, so there is nothing to do.\n"
	default:
		text += "\n"
	}
	if !isSettled {
		text += listText(fmt.Sprintf("Undone already, by transaction %d:", p.UndoneBy), p.AlreadyUndone)
	}
	text += conflictsText(p) + remainderText(p)
	if !p.Changes() {
		return text
	}
	text += listText("Until it commits, the undo blocks these tables:", p.Blocks) + "\n"
	for _, note := range p.Notes {
		text += note + "\n"
	}
	if p.ConflictCount() == 0 {
		text += "No later commit has changed these values.\n"
	}
	return strings.TrimRight(text, "\n") + "\n"
}

func outcomeText(p undo.Plan) string {
	if p.UndoXID == 0 {
		return "Nothing was changed, because the rows were put back meanwhile.\n"
	}
	text := "Undid " + p.Subject() + ".\n"
	if !p.Complete {
		text = "Undid only a part of " + p.Subject() + ":\n" + changesText(p) + conflictsText(p) + remainderText(p) + "\n"
	}
	return text + fmt.Sprintf("The undo is transaction %d. To take it back, run: holdfast undo %[1]d\n", p.UndoXID)
}
