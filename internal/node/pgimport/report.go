//go:build linux

package pgimport

import (
	"errors"
	"fmt"
	"regexp"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"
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

func (r *Report) refuse(problem, fix string) {
	r.Obstacles = append(r.Obstacles, Obstacle{Problem: problem, Fix: fix})
}

// note adds a note about names, if there are any.
func (r *Report) note(text string, names []string) {
	if len(names) > 0 {
		r.Notes = append(r.Notes, text+": "+list(names)+".")
	}
}

// obstacleError is an error of the transfer that knows its fix.
type obstacleError struct{ Obstacle }

func (e *obstacleError) Error() string { return e.Problem }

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

func refuse(format string, args ...any) error {
	return &Failure{Refused, fmt.Sprintf(format, args...)}
}

func isRefusal(err error) bool {
	f, ok := errors.AsType[*Failure](err)
	return ok && f.Kind == Refused
}

func mismatch(tables []string) error {
	return &Failure{Mismatched, "the contents of " + shortList(tables) + " differ between the source and the target: abort the import and start again. " +
		"If that recurs for a table without a primary key, add one or use --offline"}
}

func failureOf(err error) *Failure {
	if err == nil {
		return nil
	}
	if f, ok := errors.AsType[*Failure](err); ok {
		return &Failure{f.Kind, err.Error()}
	}
	return &Failure{Failed, err.Error()}
}

// isPermanent reports whether a server rejected a statement for what it says, rather than for when
// it came. Lost connections, lock conflicts, cancellations and exhausted slots can pass.
func isPermanent(err error) bool {
	if _, rejected := errors.AsType[*statementError](err); rejected || isRefusal(err) {
		return true
	}
	if _, known := errors.AsType[*obstacleError](err); known {
		return true
	}
	e, ok := errors.AsType[*pgconn.PgError](err)
	return ok && e.SeverityUnlocalized == "ERROR" && !hasClass(err, "08", "40", "53300", "53400", "55006", "55P03", "57", "58030", "72")
}

// rejection makes a refusal of an error that only the user can correct.
func rejection(doing string, err error) error {
	if isPermanent(err) {
		return refuse("this cluster cannot %s: %s", doing, describeError(err))
	}
	return err
}

// statementError is a statement of pg_dump or pg_restore that a server rejected. Neither program
// prints the SQLSTATE.
type statementError struct {
	doing, message, context, statement string
	detailed                           bool // a constraint names the row that it rejects
}

func (e *statementError) Error() string {
	text := e.doing + ": " + e.message
	if e.context != "" {
		text += "; " + e.context
	}
	if e.statement != "" {
		text += "; the statement was " + pretty(e.statement)
	}
	return text
}

var (
	serverLine  = regexp.MustCompile(`(?m)\b(ERROR|DETAIL|HINT|CONTEXT):  (.*?)\.?$`)
	commandText = regexp.MustCompile(`(?s)Command was: (?:--[^\n]*\n|\s)*(.*?)(?:\bOPTIONS\b|;\n|$)`) // options can hold passwords
)

// programError picks a server's error from the output of a program that failed.
func programError(doing, output string, err error) error {
	if err == nil {
		return nil
	}
	e := &statementError{doing: doing}
	for _, m := range serverLine.FindAllStringSubmatch(output, -1) {
		switch {
		case m[1] == "ERROR" && e.message != "": // of another job
		case m[1] == "ERROR":
			e.message = m[2]
		case e.message == "":
		case m[1] == "CONTEXT":
			_, rest, _ := strings.Cut(output, "CONTEXT:  ") // it has a line for each function
			rest, _, _ = strings.Cut(rest, "Command was:")
			e.context = shorten(rest)
		default:
			e.message, e.detailed = e.message+"; "+shorten(m[2]), e.detailed || m[1] == "DETAIL"
		}
	}
	if e.message == "" {
		return err
	}
	if m := commandText.FindStringSubmatch(output); m != nil {
		e.statement = shorten(m[1])
	}
	return e
}
