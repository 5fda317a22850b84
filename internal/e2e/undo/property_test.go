package undo

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// A world is a random schema whose rows form families, by id modulo families. A foreign key stays within its
// family. The mistake writes the columns a and b of the even families. Later commits write the odd
// families, and the column c of any row that has a key.
type world struct {
	*rand.Rand
	tables []table
	nextID int
}

const families = 4

type table struct {
	name, parent string
	hasKey       bool
	types        [3]int // of a, b and c, in columnTypes
}

// columnTypes have an expression of the integer %[1]s.
var columnTypes = [][2]string{
	{"int", "%[1]s"}, {"text", "repeat(md5((%[1]s)::text), (%[1]s) %% 7 * 200)"}, {"json", "json_build_object('k', %[1]s)"}, {"float8", "sqrt(%[1]s)"},
	{"numeric(12, 3)", "(%[1]s) / 7.0"}, {"int[]", "ARRAY[%[1]s, NULL]"}, {"timestamptz", "to_timestamp((%[1]s) * 1000.001)"}, {"bytea", "int4send(%[1]s)"}, {"point", "point(%[1]s, 0.1)"},
}

func (w *world) value(t table, column int) string {
	n := fmt.Sprint("id + ", w.IntN(1000))
	return fmt.Sprintf("CASE WHEN (%s) %% 5 > 0 THEN %s END", n, fmt.Sprintf(columnTypes[t.types[column]][1], n))
}

func (w *world) schema() (statements []string) {
	for i := range 2 + w.IntN(3) {
		t := table{name: fmt.Sprint("t", i), hasKey: i == 0 || w.IntN(4) > 0}
		columns, partitions := []string{"id int", "parent int"}, ""
		for c, name := range []string{"a", "b", "c"} {
			t.types[c] = w.IntN(len(columnTypes))
			columns = append(columns, name+" "+columnTypes[t.types[c]][0])
		}
		w.Shuffle(len(columns), func(i, j int) { columns[i], columns[j] = columns[j], columns[i] })
		if t.hasKey {
			columns = append(columns, "PRIMARY KEY (id)")
		}
		if parent := append(w.tables, table{})[w.IntN(i+1)]; parent.hasKey {
			t.parent = parent.name
			columns = append(columns, "FOREIGN KEY (parent) REFERENCES "+t.parent+" ON UPDATE CASCADE ON DELETE "+[]string{"CASCADE", "SET NULL"}[w.IntN(2)])
		}
		if w.IntN(3) == 0 {
			partitions = fmt.Sprintf(" PARTITION BY HASH (id); CREATE TABLE %s_0 PARTITION OF %[1]s FOR VALUES WITH (MODULUS 2, REMAINDER 0); CREATE TABLE %[1]s_1 PARTITION OF %[1]s FOR VALUES WITH (MODULUS 2, REMAINDER 1)", t.name)
		}
		w.tables = append(w.tables, t)
		statements = append(statements, "CREATE TABLE "+t.name+" ("+strings.Join(columns, ", ")+")"+partitions, w.insert(t, 200, "true"))
	}
	return statements
}

func (w *world) insert(t table, rows int, condition string) string {
	parent := "NULL::int"
	if t.parent != "" {
		parent = fmt.Sprintf("(SELECT p.id FROM %s p WHERE p.id %% %d = n.id %% %[2]d ORDER BY md5(p.id || '-' || n.id) LIMIT 1)", t.parent, families)
	}
	copies := "1"
	if !t.hasKey {
		copies = "1 + id % 3"
	}
	w.nextID += rows
	return fmt.Sprintf("INSERT INTO %s (id, parent, a, b, c) SELECT id, %s, %s, %s, %s FROM generate_series(%d, %d) n (id), generate_series(1, %s) WHERE %s",
		t.name, parent, w.value(t, 0), w.value(t, 1), w.value(t, 2), w.nextID-rows, w.nextID-1, copies, condition)
}

// write changes the even or the odd families. keepsRows leaves the rows' identities alone.
func (w *world) write(parity int, keepsRows bool) string {
	t := w.tables[w.IntN(len(w.tables))]
	own := fmt.Sprint("id % 2 = ", parity)
	some := fmt.Sprintf("%s AND id %% %d = %d", own, 3+2*w.IntN(5), w.IntN(3))
	switch column, kind := w.IntN(2), w.IntN(5); {
	case kind == 0 && !keepsRows:
		return "DELETE FROM " + t.name + " WHERE " + some
	case kind == 1:
		return w.insert(t, 20, own)
	case kind == 2:
		return "DO $$ BEGIN DELETE FROM " + t.name + " WHERE " + some + "; " + w.insert(t, 20, own) + "; RAISE 'back'; EXCEPTION WHEN raise_exception THEN NULL; END $$"
	default:
		return fmt.Sprintf("UPDATE %s SET %c = %s WHERE %s", t.name, "ab"[column], w.value(t, column), some)
	}
}

// TestUndoProperty: after commits that neither read nor wrote what X changed, `undo X` gives the database
// that never ran X. After one that gave such a value another value, it reports that, and changes nothing.
func TestUndoProperty(t *testing.T) {
	testenv.SkipUnlessLong(t)
	t.Parallel()
	cluster := start(t, []string{"a"})
	first := testenv.FirstSeed(t, 1)
	for seed := first; seed < first+8; seed++ {
		t.Run(fmt.Sprint("seed-", seed), func(t *testing.T) {
			f, w := cluster.with(t), &world{Rand: rand.New(rand.NewPCG(seed, 133))}
			f.reset()
			f.both(w.schema()...)
			keepsRows, lastOld := w.IntN(2) == 0, w.nextID
			mistake := []string{"UPDATE t0 SET a = " + fmt.Sprintf(columnTypes[w.tables[0].types[0]][1], "5000") + " WHERE id = 2"}
			for range 2 + w.IntN(6) {
				mistake = append(mistake, strings.ReplaceAll(w.write(0, keepsRows), "WHERE id % 2 = 0 AND", "WHERE id % 2 = 0 AND id <> 2 AND"))
			}
			open := f.session(f.primary, shop, "SET search_path = s", "BEGIN")
			for _, sql := range mistake { // other commits lie between its records
				_, err := open.Exec(t.Context(), sql)
				f.must(err)
				f.both(w.write(1, false))
			}
			var xid string
			f.must(open.QueryRow(t.Context(), "SELECT txid_current()::text").Scan(&xid))
			_, err := open.Exec(t.Context(), "COMMIT")
			f.must(err)
			for range 4 {
				f.both(w.write(1, false))
			}
			for _, table := range slices.DeleteFunc(slices.Clone(w.tables), func(t table) bool { return !t.hasKey || !keepsRows }) {
				f.both(fmt.Sprintf("UPDATE %s SET c = %s WHERE id < %d", table.name, w.value(table, 2), lastOld))
			}
			f.both([]string{"SELECT 1", "VACUUM t0", "VACUUM FULL t0"}[w.IntN(3)])

			if seed%2 == 0 {
				set := func(n string) string {
					return "UPDATE t0 SET a = " + fmt.Sprintf(columnTypes[w.tables[0].types[0]][1], n) + " WHERE id = 2"
				}
				f.sql(shop, set("6000"))
				f.refused([]string{"undo", xid, "--yes"}, "Conflicts in s.t0 (1 row): (id)=(2): a later commit has changed a")
				f.sql(shop, set("5000"))
			}
			if plan := f.undo(xid); !plan.Complete {
				t.Errorf("the undo is not complete: %+v", plan)
			}
			f.wantControl()
		})
	}
}
