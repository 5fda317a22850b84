//go:build linux

package pgimport

import (
	"errors"
	"fmt"
	"io"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"
)

const listing = `;
; Selected TOC Entries:
;
2; 3079 100 EXTENSION - theirs 
3; 0 0 COMMENT - EXTENSION theirs 
;	depends on: 2
4; 0 0 ACL - SCHEMA public pg_database_owner
;	depends on: 90
5; 0 0 ACL pg_catalog FUNCTION pg_start_backup(text) postgres
;	depends on: 91
6; 2328 101 FOREIGN DATA WRAPPER - files app
7; 1259 102 TABLE public needs theirs app
;	depends on: 6 2
8; 0 0 ACL public TABLE needs theirs app
;	depends on: 7
9; 6104 103 PUBLICATION - holdfast_import_x app
10; 6106 104 PUBLICATION TABLE public holdfast_import_x needs theirs app
;	depends on: 7 9
11; 3466 105 EVENT TRIGGER - audit app
12; 0 0 COMMENT - EVENT TRIGGER audit app
;	depends on: 11
13; 1259 106 INDEX public part_idx app
14; 0 0 INDEX ATTACH public part_idx app
;	depends on: 13 7
15; 2606 107 FK CONSTRAINT public t to_partitions app
;	depends on: 7
16; 2606 108 FK CONSTRAINT public t plain app
17; 0 0 COMMENT public CONSTRAINT to_partitions ON t app
;	depends on: 15
`

func TestPlanRestore(t *testing.T) {
	entries, err := parseTOC(listing)
	got := planRestore(entries, exceptions{LeftOut: []object{{3079, 100}, {6104, 103}}, Adopted: []object{{2328, 101}, {3466, 105}}})
	want := restorePlan{before: []batch{{[]int{4}, false}, {[]int{6}, true}, {[]int{7, 8, 13}, false}}, indexes: batch{ids: []int{4, 6, 7, 8, 13}},
		attachments: batch{ids: []int{14}}, partitionKeys: batch{ids: []int{15}}, keys: batch{ids: []int{16, 17}},
		triggers: []batch{{[]int{11}, true}, {[]int{12}, false}}}
	if err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, %v", got, err)
	}
}

// An entry that is skipped unnoticed would be missing from the copy.
func FuzzParseTOC(f *testing.F) {
	f.Add(listing)
	f.Fuzz(func(t *testing.T, text string) {
		entries, err := parseTOC(text)
		lines := slices.DeleteFunc(strings.Split(text, "\n"), func(line string) bool { return line == "" || line[0] == ';' })
		if err == nil && len(entries) != len(lines) {
			t.Errorf("%d entries in %d lines", len(entries), len(lines))
		}
		planRestore(entries, exceptions{})
	})
}

const restoreOutput = `pg_restore: error: could not execute query: ERROR:  invalid option "pasword"
HINT:  Perhaps you meant "password".
Command was: CREATE USER MAPPING FOR "app" SERVER "s" OPTIONS (
    "pasword" 's3cret'
);
`

func FuzzProgramError(f *testing.F) {
	f.Add(restoreOutput)
	f.Fuzz(func(t *testing.T, output string) {
		if err := programError("restore", output, io.EOF); err == nil || isPermanent(err) && !strings.Contains(output, "ERROR:") {
			t.Errorf("got %v", err)
		}
	})
}

func TestOnlyRejectedStatementsEndTheImport(t *testing.T) {
	rejected := programError("restore", restoreOutput, io.EOF)
	if want := `restore: invalid option "pasword"; Perhaps you meant "password"; the statement was CREATE USER MAPPING FOR app SERVER s`; rejected.Error() != want {
		t.Errorf("got %v", rejected)
	}
	code := func(severity, code string) error {
		return fmt.Errorf("copy: %w", &pgconn.PgError{SeverityUnlocalized: severity, Code: code})
	}
	for _, err := range []error{rejected, code("ERROR", "23514"), code("ERROR", "42883"), code("ERROR", "53100"), code("ERROR", "P0001")} {
		if !isPermanent(err) {
			t.Errorf("%v is retried", err)
		}
	}
	for _, err := range []error{nil, errors.New("EOF"), code("ERROR", "55P03"), code("ERROR", "40P01"), code("ERROR", "57014"), code("FATAL", "28P01"), code("FATAL", "XX000"),
		programError("restore", "pg_restore: error: FATAL:  terminating connection due to administrator command", io.EOF)} {
		if isPermanent(err) {
			t.Errorf("%v ends the import", err)
		}
	}
}

func TestCarriedRights(t *testing.T) {
	const all, plain = "SUPERUSER LOGIN REPLICATION BYPASSRLS", "NOSUPERUSER LOGIN REPLICATION BYPASSRLS"
	groups := []membership{{Role: "pg_signal_backend"}, {Role: "readers"}, {Role: importRole}}
	source := []role{
		{Name: "app", Attributes: plain, MemberOf: groups}, {Name: importRole, Attributes: plain},
		{Name: "mine", Attributes: all, Super: true, Held: true}, {Name: "theirs", Attributes: all, Super: true},
		{Name: "definer", Attributes: all, Super: true}, {Name: "rdsadmin", Attributes: all, Super: true},
	}
	for i := range source {
		source[i].Login, source[i].Password = true, "x"
	}
	const others = `mine SUPERUSER LOGIN REPLICATION BYPASSRLS "x" []
theirs NOSUPERUSER NOLOGIN NOREPLICATION NOBYPASSRLS "" []
definer SUPERUSER NOLOGIN NOREPLICATION NOBYPASSRLS "" []
rdsadmin NOSUPERUSER NOLOGIN NOREPLICATION NOBYPASSRLS "" []
`
	for self, app := range map[string]string{
		importRole: `app NOSUPERUSER LOGIN REPLICATION BYPASSRLS "x" [{pg_signal_backend false  } {readers false  }]`,
		"app":      `app NOSUPERUSER LOGIN NOREPLICATION NOBYPASSRLS "x" [{readers false  }]`,
	} {
		got := ""
		for _, r := range carry(source, self, []string{"definer", "rdsadmin"}).roles {
			got += fmt.Sprintf("%s %s %q %v\n", r.Name, r.Attributes, r.Password, r.MemberOf)
		}
		if got != app+"\n"+others {
			t.Errorf("as %s:\n%s", self, got)
		}
	}
}

func TestChangedDefaults(t *testing.T) {
	got := changedDefaults(map[string]string{"TimeZone": "Etc/UTC", "lc_time": "en_US.UTF-8", "lc_numeric": "C.UTF-8", "DateStyle": "ISO, DMY"},
		map[string]string{"TimeZone": "GMT", "lc_time": "en_US.utf8", "lc_numeric": "C", "DateStyle": "ISO, MDY"})
	if !slices.Equal(got, []string{"DateStyle=ISO, DMY"}) {
		t.Errorf("got %q", got)
	}
}
