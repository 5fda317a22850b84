// Package report holds what an import tells its user: obstacles, notes and failures.
package report

import (
	"errors"
	"fmt"
	"regexp"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/pgsql"
)

// Obstacle is a reason to refuse an import.
type Obstacle struct {
	Problem string `json:"problem"`
	Fix     string `json:"fix"`
	SQL     string `json:"sql,omitempty"` // the whole fix, if it is one statement for the source database
}

// Report is the result of a check.
type Report struct {
	Source    string     `json:"source"`
	Database  string     `json:"database"`
	Bytes     int64      `json:"bytes"`
	Tables    int        `json:"tables"`
	Obstacles []Obstacle `json:"obstacles"`
	Notes     []string   `json:"notes"` // what is carried in another way, or not at all
}

// AddObstacle refuses the import. problem says what is wrong, and fix what to do. Neither ends with a period.
func (r *Report) AddObstacle(problem, fix string) {
	r.Obstacles = append(r.Obstacles, Obstacle{Problem: problem, Fix: fix})
}

// AddNote adds a note about names, if there are any.
func (r *Report) AddNote(text string, names []string) {
	if len(names) > 0 {
		r.Notes = append(r.Notes, text+": "+pgsql.List(names)+".")
	}
}

// ObstacleError is an error of the transfer that knows its fix.
type ObstacleError struct{ Obstacle }

func (e *ObstacleError) Error() string { return e.Problem }

// FailureKind selects the exit code.
type FailureKind string

// The kinds of failure.
const (
	Failed     FailureKind = "failed"
	Refused    FailureKind = "refused"
	Mismatched FailureKind = "mismatched"
)

// Failure is an error that crosses the network.
type Failure struct {
	Kind FailureKind `json:"kind"`
	Text string      `json:"text"`
}

func (f *Failure) Error() string { return f.Text }

// Refuse returns a Failure of the kind Refused.
func Refuse(format string, args ...any) error {
	return &Failure{Refused, fmt.Sprintf(format, args...)}
}

func IsRefusal(err error) bool {
	f, ok := errors.AsType[*Failure](err)
	return ok && f.Kind == Refused
}

func Mismatch(tables []string) error {
	return &Failure{Mismatched, "the contents of " + pgsql.ShortList(tables) + " differ between the source and the target: abort the import and start again. " +
		"If that recurs for a table without a primary key, add one or use --offline"}
}

func FailureOf(err error) *Failure {
	if err == nil {
		return nil
	}
	if f, ok := errors.AsType[*Failure](err); ok {
		return &Failure{f.Kind, err.Error()}
	}
	return &Failure{Failed, err.Error()}
}

// IsPermanent reports whether a server rejected a statement for what it says, rather than for when
// it came. Lost connections, lock conflicts, cancellations and exhausted slots can pass.
func IsPermanent(err error) bool {
	if _, rejected := errors.AsType[*StatementError](err); rejected || IsRefusal(err) {
		return true
	}
	if _, known := errors.AsType[*ObstacleError](err); known {
		return true
	}
	e, ok := errors.AsType[*pgconn.PgError](err)
	return ok && e.SeverityUnlocalized == "ERROR" && !pgsql.HasClass(err, "08", "40", "53300", "53400", "55006", "55P03", "57", "58030", "72")
}

// AsRefusal makes a refusal of an error that only the user can correct.
func AsRefusal(doing string, err error) error {
	if IsPermanent(err) {
		return Refuse("this cluster cannot %s: %s", doing, pgsql.DescribeError(err))
	}
	return err
}

// StatementError is a statement of pg_dump or pg_restore that a server rejected. Neither program
// prints the SQLSTATE.
type StatementError struct {
	doing, message, Context, Statement string
	Detailed                           bool // a constraint names the row that it rejects
}

func (e *StatementError) Error() string {
	text := e.doing + ": " + e.message
	if e.Context != "" {
		text += "; " + e.Context
	}
	if e.Statement != "" {
		text += "; the statement was " + pgsql.Pretty(e.Statement)
	}
	return text
}

var (
	serverLine  = regexp.MustCompile(`(?m)\b(ERROR|DETAIL|HINT|CONTEXT):  (.*?)\.?$`)
	commandText = regexp.MustCompile(`(?s)Command was: (?:--[^\n]*\n|\s)*(.*?)(?:\bOPTIONS\b|;\n|$)`) // options can hold passwords
)

// ProgramError picks a server's error from the output of a program that failed.
func ProgramError(doing, output string, err error) error {
	if err == nil {
		return nil
	}
	e := &StatementError{doing: doing}
	for _, m := range serverLine.FindAllStringSubmatch(output, -1) {
		switch {
		case m[1] == "ERROR" && e.message != "": // of another job
		case m[1] == "ERROR":
			e.message = m[2]
		case e.message == "":
		case m[1] == "CONTEXT":
			_, rest, _ := strings.Cut(output, "CONTEXT:  ") // it has a line for each function
			rest, _, _ = strings.Cut(rest, "Command was:")
			e.Context = pgsql.Shorten(rest)
		default:
			e.message, e.Detailed = e.message+"; "+pgsql.Shorten(m[2]), e.Detailed || m[1] == "DETAIL"
		}
	}
	if e.message == "" {
		return err
	}
	if m := commandText.FindStringSubmatch(output); m != nil {
		e.Statement = pgsql.Shorten(m[1])
	}
	return e
}
