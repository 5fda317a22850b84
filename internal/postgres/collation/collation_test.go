package collation

import (
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/testutil/pgtest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

func TestDependents(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s := pgtest.New(t, pgtest.BinDir(t))
	s.InitFromTemplate("-E", "UTF8") // ICU does not work with SQL_ASCII
	s.Start()
	c, err := pgx.Connect(t.Context(), s.DSN())
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = c.Close(t.Context()) }()
	if _, err := c.Exec(t.Context(), "CREATE COLLATION icu (provider = icu, locale = 'en')"); IsUnavailable(err) {
		testenv.SkipNotApplicable(t, "this PostgreSQL has no ICU")
	}
	s.Exec(`CREATE DOMAIN word AS text COLLATE icu; CREATE TYPE pair AS (a int, b word); CREATE TYPE span AS RANGE (subtype = text, collation = icu);
		CREATE TABLE t (n int, plain text COLLATE "C", w word, p pair[], s span, idle text COLLATE "de-x-icu");
		CREATE INDEX yes_column ON t (w); CREATE INDEX yes_clause ON t (plain COLLATE icu); CREATE INDEX yes_expression ON t (length(upper(w)));
		CREATE INDEX yes_predicate ON t (n) WHERE w > 'm'; CREATE INDEX yes_composite ON t (p); CREATE INDEX yes_range ON t USING gist (s);
		CREATE FUNCTION own(text) RETURNS text IMMUTABLE LANGUAGE sql AS 'SELECT lower($1 COLLATE icu)'; CREATE INDEX yes_function ON t (own(plain));
		CREATE INDEX yes_row ON t (n) WHERE (plain COLLATE icu, 1) < ('a', 1); CREATE INDEX yes_row_column ON t (((n, w) < (1, 'a')));
		CREATE INDEX yes_where_composite ON t (n) WHERE p[1] < '(1,a)'::pair; CREATE INDEX yes_where_range ON t (n) WHERE plain <@ '[a,m)'::span;
		CREATE TABLE g (w word, low bool GENERATED ALWAYS AS ((w, 1) < ('a', 1)) STORED); CREATE INDEX no_row ON t (n) WHERE (n, n) < (1, 2);
		ALTER TABLE t ADD CONSTRAINT ordered CHECK (w > 'a'), ADD CHECK (w <> ''), ADD CHECK (n > 0);
		CREATE INDEX no_number ON t (n); CREATE INDEX no_c ON t (lower(plain));
		CREATE TABLE ranges (w word) PARTITION BY RANGE (w); CREATE TABLE yes_partition PARTITION OF ranges FOR VALUES FROM ('a') TO ('m');
		CREATE TABLE lists (w word) PARTITION BY LIST (w); CREATE TABLE no_list PARTITION OF lists FOR VALUES IN ('a');
		UPDATE pg_collation SET collversion = '1.0' WHERE collname = 'icu'`)
	uses, err := Uses(t.Context(), c)
	uses = slices.DeleteFunc(uses, func(u Use) bool { return u.OID == DefaultOID }) // the function may use it
	if err != nil || len(uses) != 1 || uses[0].Name != "public.icu" || !uses[0].Mismatch() {
		t.Fatalf("uses: %+v, %v", uses, err)
	}
	dependents, err := Dependents(t.Context(), c, uses)
	var names []string
	for _, d := range dependents {
		names = append(names, d.Name)
	}
	if got := strings.Join(names, " "); err != nil || got != "yes_clause yes_column yes_composite yes_expression yes_function yes_partition yes_predicate yes_range "+
		"yes_row yes_row_column yes_where_composite yes_where_range" {
		t.Errorf("dependents: %s, %v", got, err)
	}
	if got, err := GeneratedColumns(t.Context(), c); err != nil || !slices.Equal(got, []string{"g.low"}) {
		t.Errorf("generated columns: %s, %v", got, err)
	}
	if got, err := Checks(t.Context(), c); err != nil || !slices.Equal(got, []string{"ordered on t"}) {
		t.Errorf("checks: %s, %v", got, err)
	}
	if all, err := Referenced(t.Context(), c); err != nil || !slices.ContainsFunc(all, func(u Use) bool { return strings.Contains(u.Name, "de-x-icu") }) {
		t.Errorf("referenced: %+v, %v", all, err)
	}
	if err := Refresh(t.Context(), c); err != nil {
		t.Fatal(err)
	}
	if uses, err = Uses(t.Context(), c); err != nil || slices.ContainsFunc(uses, Use.Mismatch) {
		t.Errorf("after a refresh: %+v, %v", uses, err)
	}
}

func TestDiffers(t *testing.T) {
	use := func(recorded, actual string) []Use {
		return []Use{{Provider: Libc, Locale: "en_US.UTF-8", Recorded: recorded, Actual: actual}}
	}
	for name, c := range map[string]struct {
		member, primary []Use
		want            bool
	}{
		"the same":                       {use("2.36", "2.36"), use("2.36", "2.36"), false},
		"both have a later version":      {use("2.36", "2.41"), use("2.36", "2.41"), false},
		"only the primary has":           {use("2.36", "2.36"), use("2.36", "2.41"), true},
		"the catalog records no version": {use("", "2.41"), use("", "2.36"), true},
		"the primary does not say":       {use("2.36", "2.41"), nil, true},
		"nor does the catalog":           {use("", "2.41"), nil, false},
	} {
		if _, _, got := Differs(c.member, c.primary); got != c.want {
			t.Errorf("%s: got %t", name, got)
		}
	}
}
