package explain

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgtype"
)

// ErrNotPlannable refuses a text that is not one SELECT, INSERT, UPDATE, DELETE or MERGE.
var ErrNotPlannable = errors.New("the statement is no SELECT, INSERT, UPDATE, DELETE or MERGE")

const (
	// MaxText is the length of the longest statement that is planned, in bytes.
	MaxText = 32 << 10
	// planTimeout also holds if a user's function has lifted statement_timeout.
	planTimeout = 2 * time.Second
	// mostGuesses bounds the search for the parameters' types.
	mostGuesses = 12
)

var (
	plannable = regexp.MustCompile(`(?is)^(?:\s|\(|--[^\n]*\n|/\*.*?\*/)*(?:SELECT|INSERT|UPDATE|DELETE|MERGE|WITH)\b`)
	parameter = regexp.MustCompile(`\$(\d+)`)
	// pg_stat_statements also puts parameters where the grammar takes only a constant.
	typedConstant = regexp.MustCompile(`(?i)\b(interval|date|time|timestamptz|timestamp(?: with(?:out)? time zone)?) (\$\d+)`)
	extractField  = regexp.MustCompile(`(?i)\b(extract ?\( ?)\$\d+`)
	// prepared is the head of a statement that pg_stat_statements has from SQL's PREPARE.
	prepared = regexp.MustCompile(`(?is)^\s*PREPARE\s+\w+\s*(?:\([\w\s,\[\]]*\))?\s*AS\s`)
)

// Plannable reports whether a text begins like a statement that Plan takes.
func Plannable(text string) bool { return plannable.MatchString(prepared.ReplaceAllString(text, "")) }

// Plan returns the plan of a complete statement, as a client sent it or as pg_stat_statements has it.
// With parameters the plan is generic: it may differ from the one that ran, and it uses no index whose
// predicate or expression has a constant that has become a parameter.
func (s *Session) Plan(ctx context.Context, text string) (Plan, error) {
	if len(text) > MaxText || !Plannable(text) {
		return Plan{}, ErrNotPlannable
	}
	ctx, cancel := context.WithTimeout(ctx, planTimeout)
	defer cancel()
	text = prepared.ReplaceAllString(text, "")
	text = typedConstant.ReplaceAllString(text, "CAST($2 AS $1)")
	text = extractField.ReplaceAllString(text, "${1}epoch")
	plan, err := s.plan(ctx, text)
	if refusal, ok := errors.AsType[*pgconn.PgError](err); ok { // its message may quote a value
		return Plan{}, fmt.Errorf("the server refused to plan the statement (SQLSTATE %s)", refusal.Code)
	}
	return plan, err
}

// undoSQL takes back a failure, and whatever a function has done. Unlike a ROLLBACK, it does not count as a failed transaction.
const undoSQL = "ROLLBACK TO planning"

func (s *Session) begin(ctx context.Context) error {
	return s.conn.PgConn().Exec(ctx, "BEGIN READ ONLY; SAVEPOINT planning").Close()
}

// end closes the connection if it fails, so that no transaction stays open.
func (s *Session) end(ctx context.Context) {
	if err := s.conn.PgConn().Exec(ctx, undoSQL+"; COMMIT; DEALLOCATE ALL").Close(); err != nil {
		_ = s.conn.Close(ctx)
	}
}

func (s *Session) plan(ctx context.Context, text string) (Plan, error) {
	conn := s.conn.PgConn()
	defer s.end(ctx)
	if err := s.begin(ctx); err != nil {
		return Plan{}, err
	}
	count, err := prepare(ctx, conn, text)
	if err != nil {
		return Plan{}, err
	}
	sql := "EXPLAIN (VERBOSE, FORMAT JSON) EXECUTE planned"
	if count > 0 {
		sql += " (NULL" + strings.Repeat(", NULL", count-1) + ")"
	}
	result := conn.ExecParams(ctx, sql, nil, nil, nil, nil).Read()
	if result.Err != nil {
		return Plan{}, result.Err
	}
	if len(result.Rows) != 1 {
		return Plan{}, ErrNotPlannable
	}
	root, err := parse(result.Rows[0][0])
	return Plan{Generic: count > 0, Root: root}, err
}

// prepare returns the number of parameters. A Parse message takes only one statement, and runs none.
func prepare(ctx context.Context, conn *pgconn.PgConn, text string) (int, error) {
	var types []uint32
	for guesses := 0; ; guesses++ {
		described, err := conn.Prepare(ctx, "planned", text, types)
		if err == nil {
			return len(described.ParamOIDs), nil
		}
		refusal, refused := errors.AsType[*pgconn.PgError](err)
		if !refused || guesses == mostGuesses {
			return 0, err
		}
		number, oid := guessType(text, types, refusal)
		if number == 0 {
			return 0, err
		}
		if err := conn.Exec(ctx, undoSQL).Close(); err != nil {
			return 0, err
		}
		types = append(types, make([]uint32, max(number-len(types), 0))...)
		types[number-1] = oid
	}
}

// guessType returns a parameter that the refusal may be about, and a type for it. The number is 0 if there is none.
// A constant had a type of its own, which its parameter has lost.
func guessType(text string, types []uint32, refusal *pgconn.PgError) (number int, oid uint32) {
	const undeterminedType, ambiguousFunction, undefinedFunction, typeMismatch, mostParameters = "42P18", "42725", "42883", "42804", 65535
	var candidates [][]string
	switch refusal.Code {
	case undeterminedType:
		candidates, oid = parameter.FindAllStringSubmatch(refusal.Message, 1), pgtype.TextOID
	case ambiguousFunction, undefinedFunction, typeMismatch:
		runes := []rune(text)
		at := min(max(int(refusal.Position)-1, 0), len(runes))
		before := parameter.FindAllStringSubmatch(string(runes[:at]), -1)
		slices.Reverse(before)
		candidates, oid = append(parameter.FindAllStringSubmatch(string(runes[at:]), -1), before...), pgtype.Int4OID
	}
	for _, match := range candidates {
		n, _ := strconv.Atoi(match[1])
		if n > 0 && n <= mostParameters && (n > len(types) || types[n-1] == 0) {
			return n, oid
		}
	}
	return 0, 0
}
