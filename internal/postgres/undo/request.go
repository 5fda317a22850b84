package undo

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"
)

// Request names a transaction or a series, and says how much of it to undo.
type Request struct {
	XID     uint32
	LastXID uint32 // of a series, or 0

	// A series consists of the transactions from XID to LastXID that deleted from a table, or that updated it.
	Database, DeletesFrom, UpdatesOf string
	// Columns tell its updates from others. Without them, it is those that changed the same as most.
	Columns []string

	Tables, ExcludeTables []string
	ExcludeColumns        []string // whose updates stay
	SkipConflicts         bool
	Partial               bool // go on although Plan.NotUndone has entries
}

// ParseXIDs reads "7421", or "7421..7899" for a series. WAL has no epoch, so it drops that part of a 64-bit ID.
func ParseXIDs(text string) (first, last uint32, err error) {
	var xids []uint32
	for part := range strings.SplitSeq(text, "..") {
		n, err := strconv.ParseUint(strings.TrimSpace(part), 10, 64)
		if err != nil || uint32(n) < firstXID || len(xids) == 2 {
			return 0, 0, fmt.Errorf("%q is no transaction ID: write one like 7421, as `holdfast changes` prints it", text)
		}
		xids = append(xids, uint32(n))
	}
	return xids[0], append(xids, 0)[1], nil
}

// firstXID is the lowest ID of an ordinary transaction.
const firstXID = 3

// Check returns what is wrong with the request, without a look at the server.
func (q Request) Check() error {
	namesSeries := q.Database != "" && (q.DeletesFrom == "") != (q.UpdatesOf == "")
	switch {
	case q.isSeries() && !namesSeries:
		return errors.New("a series needs --database, and either --deletes-from or --updates-of: copy the command that `holdfast changes` prints")
	case !q.isSeries() && q.Database+q.DeletesFrom+q.UpdatesOf != "":
		return errors.New("--database, --deletes-from and --updates-of describe a series, such as 7421..7899: to narrow one transaction, use --table")
	case len(q.Columns) > 0 && q.UpdatesOf == "":
		return errors.New("--column chooses among the updates of a series, so it needs --updates-of: to keep a column as it is, use --exclude-column")
	case slices.Contains(q.Tables, ""), slices.Contains(q.ExcludeTables, ""):
		return errors.New("the name of a table is empty")
	}
	return nil
}

func (q Request) isSeries() bool { return q.LastXID != 0 }

// fits reports whether a user's text means a qualified name. Its first parts, quotes and capitals are optional.
func fits(name, typed string) bool {
	plain := func(name string) string { return "." + strings.ToLower(strings.ReplaceAll(name, `"`, "")) }
	return strings.HasSuffix(plain(name), plain(typed))
}

func (r relation) isNamed(typed string) bool { return fits(r.Name, typed) }

// selects reports whether the request covers a table, which may be a partition of root.
func (q Request) selects(table, root relation) bool {
	names := func(name string) bool { return table.isNamed(name) || root.isNamed(name) }
	return (len(q.Tables) == 0 || slices.ContainsFunc(q.Tables, names)) && !slices.ContainsFunc(q.ExcludeTables, names)
}

// Refusal is the error of a request that cannot be carried out as it is. Nothing has changed.
type Refusal string

func (r Refusal) Error() string { return string(r) }

func refuse(format string, args ...any) error { return Refusal(fmt.Sprintf(format, args...)) }

// Plan says what an undo would do, or has done. Only Conflicts has values of rows.
type Plan struct {
	XID          uint32    `json:"xid"`
	LastXID      uint32    `json:"last_xid,omitempty"`
	Transactions int       `json:"transactions"`
	Database     string    `json:"database"`
	Committed    time.Time `json:"committed"`
	Until        time.Time `json:"until,omitzero"` // the last commit of a series

	Tables  []TableChange `json:"tables"`
	Objects []string      `json:"objects,omitempty"` // other things that come back, such as indexes and views
	Blocks  []string      `json:"blocks,omitempty"`  // the tables whose writers must wait

	Conflicts     []Conflict `json:"conflicts,omitempty"` // at most ListedConflicts for each table
	NotUndone     []string   `json:"not_undone,omitempty"`
	LeftOut       []string   `json:"left_out,omitempty"`       // the tables that the request excludes
	AlreadyUndone []string   `json:"already_undone,omitempty"` // tables
	UndoneBy      uint32     `json:"undone_by,omitempty"`      // the latest earlier undo
	Notes         []string   `json:"notes,omitempty"`

	UndoXID  uint32 `json:"undo_xid,omitempty"` // once it has committed
	Complete bool   `json:"complete"`           // it leaves nothing of the transaction
}

// TableChange counts the rows that an undo changes in one table.
type TableChange struct {
	Table    string   `json:"table"`
	Recreate bool     `json:"recreate,omitempty"`
	PutBack  int64    `json:"put_back"`
	Remove   int64    `json:"remove"`
	Restore  int64    `json:"restore"`
	Columns  []string `json:"columns,omitempty"` // those that Restore counts

	DroppedColumns []string `json:"dropped_columns,omitempty"` // they come back, with their values in Refill rows
	Refill         int64    `json:"refill,omitempty"`

	Conflicts int64 `json:"conflicts"`
}

// Changes reports whether the undo writes to the table.
func (t TableChange) Changes() bool {
	return t.Recreate || t.PutBack+t.Remove+t.Restore > 0 || len(t.DroppedColumns) > 0
}

// ListedConflicts bounds Plan.Conflicts.
const ListedConflicts = 100

// A Conflict is a row that cannot go back.
type Conflict struct {
	Table  string `json:"table"`
	Key    string `json:"key"` // such as "(id)=(7)"; empty for a table without a key
	Reason string `json:"reason"`
}

// ConflictCount counts the rows of all tables.
func (p Plan) ConflictCount() (rows int64) {
	for _, t := range p.Tables {
		rows += t.Conflicts
	}
	return rows
}

// Changes reports whether there is anything to do.
func (p Plan) Changes() bool {
	return len(p.Objects) > 0 || slices.ContainsFunc(p.Tables, TableChange.Changes)
}

// Subject is "transaction 7421", or the words for a series.
func (p Plan) Subject() string {
	if p.LastXID != 0 {
		return fmt.Sprintf("the series %d..%d", p.XID, p.LastXID)
	}
	return fmt.Sprint("transaction ", p.XID)
}

// Obstacle returns why the request may not carry the plan out, or nil.
func (p Plan) Obstacle(q Request) error {
	var flags []string
	if p.ConflictCount() > 0 && !q.SkipConflicts {
		flags = append(flags, "--skip-conflicts")
	}
	if len(p.NotUndone) > 0 && !q.Partial {
		flags = append(flags, "--partial")
	}
	isSettled := p.ConflictCount() == 0 && (len(p.NotUndone) == 0 || p.UndoneBy != 0)
	hint := ""
	if !q.SkipConflicts && slices.ContainsFunc(p.Conflicts, func(c Conflict) bool { return strings.HasPrefix(c.Reason, changedLater) }) {
		hint = "\nIf a column only records the time of the last change, --exclude-column NAME keeps it and restores the others"
	}
	if !q.SkipConflicts && p.ConflictCount() > 0 && q.UpdatesOf != "" && len(q.Columns) == 0 {
		hint = "\nTo take back one column in the rows that other commits changed too, name it with --column NAME"
	}
	switch {
	case p.Changes() && len(flags) == 0, !p.Changes() && isSettled:
		return nil
	case !p.Changes():
		return refuse("nothing was changed, because nothing more of %s can be undone as things are: to look at the earlier state, use `holdfast database restore --as`%s", p.Subject(), hint)
	}
	return refuse("nothing was changed: to undo only the rest, add %s%s", strings.Join(flags, " "), hint)
}
