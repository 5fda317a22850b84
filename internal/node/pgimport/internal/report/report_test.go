package report

import (
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"
)

const restoreOutput = `pg_restore: error: could not execute query: ERROR:  invalid option "pasword"
HINT:  Perhaps you meant "password".
Command was: CREATE USER MAPPING FOR "app" SERVER "s" OPTIONS (
    "pasword" 's3cret'
);
`

func FuzzProgramError(f *testing.F) {
	f.Add(restoreOutput)
	f.Fuzz(func(t *testing.T, output string) {
		if err := ProgramError("restore", output, io.EOF); err == nil || IsPermanent(err) && !strings.Contains(output, "ERROR:") {
			t.Errorf("got %v", err)
		}
	})
}

func TestOnlyRejectedStatementsEndTheImport(t *testing.T) {
	rejected := ProgramError("restore", restoreOutput, io.EOF)
	const want = `restore: invalid option "pasword"; Perhaps you meant "password"; the statement was CREATE USER MAPPING FOR app SERVER s`
	if rejected.Error() != want {
		t.Errorf("got %v", rejected)
	}
	code := func(severity, code string) error {
		return fmt.Errorf("copy: %w", &pgconn.PgError{SeverityUnlocalized: severity, Code: code})
	}
	for _, err := range []error{rejected, code("ERROR", "23514"), code("ERROR", "42883"), code("ERROR", "53100"), code("ERROR", "P0001")} {
		if !IsPermanent(err) {
			t.Errorf("%v is retried", err)
		}
	}
	for _, err := range []error{nil, errors.New("EOF"), code("ERROR", "55P03"), code("ERROR", "40P01"),
		code("ERROR", "57014"), code("FATAL", "28P01"), code("FATAL", "XX000"),
		ProgramError("restore", "pg_restore: error: FATAL:  terminating connection due to administrator command", io.EOF)} {
		if IsPermanent(err) {
			t.Errorf("%v ends the import", err)
		}
	}
}
