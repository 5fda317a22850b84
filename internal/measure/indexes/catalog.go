package indexes

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"
)

// catalog has the tables and indexes of one database. Every name in it is quoted as in SQL.
type catalog struct {
	database string
	list     []*table // by name
	tables   map[uint32]*table
	byName   map[[2]string]*table // by Schema and Relation
}

type table struct {
	OID, Parent uint32 // Parent is 0 unless it is a partition
	Name        string
	Schema      string // not quoted
	Relation    string // not quoted
	Partitioned bool
	Foreign     bool
	RowSecurity bool
	Extension   bool // it belongs to one
	Rows, Pages float64
	Deletes     float64
	SeqScans    float64
	ForeignKeys []foreignKey

	partitions []*table
	indexes    []*index
	columns    map[string]column // read only for tables that may lack an index
}

type foreignKey struct {
	Name       string
	Columns    []string
	References uint32
	Inherited  bool // it is a partition's copy of another
}

type index struct {
	OID, Parent uint32 // Parent is 0 unless it is attached to a partitioned index
	Table       uint32
	Name        string
	Method      string
	Keys        []key
	Included    []string
	Predicate   string
	Bytes       int64
	Valid, Live bool
	Unique      bool
	NullsEqual  bool // NULLS NOT DISTINCT
	// Needed means that it enforces something, or is a replica identity or the order of CLUSTER.
	Needed      bool
	Partitioned bool

	partitions []*index
}

type key struct {
	Column string // or an expression
	Order  string // the operator class, the collation and the direction
}

func newCatalog(database string, tables []*table, indexes []*index) *catalog {
	c := &catalog{database, tables, map[uint32]*table{}, map[[2]string]*table{}}
	byOID := map[uint32]*index{}
	for _, t := range tables {
		c.tables[t.OID], c.byName[[2]string{t.Schema, t.Relation}] = t, t
	}
	for _, t := range tables {
		if parent := c.tables[t.Parent]; parent != nil {
			parent.partitions = append(parent.partitions, t)
		}
	}
	for _, i := range indexes {
		byOID[i.OID] = i
	}
	for _, i := range indexes {
		if t := c.tables[i.Table]; t != nil {
			t.indexes = append(t.indexes, i)
		}
		if parent := byOID[i.Parent]; parent != nil {
			parent.partitions = append(parent.partitions, i)
		}
	}
	return c
}

// leaves returns the tables that hold t's rows.
func (t *table) leaves() (leaves []*table) {
	if !t.Partitioned {
		return []*table{t}
	}
	for _, p := range t.partitions {
		leaves = append(leaves, p.leaves()...)
	}
	return leaves
}

// sum adds a figure up over the partitions.
func (t *table) sum(of func(*table) float64) (sum float64) {
	for _, leaf := range t.leaves() {
		sum += of(leaf)
	}
	return sum
}

func (t *table) rows() float64  { return t.sum(func(t *table) float64 { return max(t.Rows, 0) }) }
func (t *table) pages() float64 { return t.sum(func(t *table) float64 { return t.Pages }) }

func (i *index) size() int64 {
	size := i.Bytes
	for _, p := range i.partitions {
		size += p.size()
	}
	return size
}

// covers reports whether i can do every scan that other can.
func (i *index) covers(other *index) bool {
	if i == other || !i.Valid || i.Method != other.Method || i.Predicate != other.Predicate {
		return false
	}
	if !hasPrefix(i.Keys, other.Keys) || i.Method != "btree" && len(i.Keys) != len(other.Keys) {
		return false
	}
	return !slices.ContainsFunc(other.Included, func(name string) bool {
		return !slices.Contains(i.Included, name) && !slices.ContainsFunc(i.Keys, func(k key) bool { return k.Column == name })
	})
}

// anyPart reports whether the index or one of its partitions passes a test.
func (i *index) anyPart(test func(*index) bool) bool {
	return test(i) || slices.ContainsFunc(i.partitions, func(p *index) bool { return p.anyPart(test) })
}

func (i *index) mayBeDropped() bool {
	return i.Valid && i.Parent == 0 && !i.anyPart(func(i *index) bool { return i.Needed })
}

func (c *catalog) servesForeignKey(i *index) bool {
	t := c.tables[i.Table]
	return t == nil || slices.ContainsFunc(t.ForeignKeys, func(k foreignKey) bool { return slices.Contains(k.Columns, i.Keys[0].Column) })
}

// replaces is covers, but of two equal indexes only one replaces the other.
func (i *index) replaces(other *index) bool {
	return other.mayBeDropped() && i.covers(other) && (!other.covers(i) || !i.mayBeDropped() || i.OID < other.OID)
}

// replacement returns an index that makes i redundant and is not redundant itself, or nil.
func (t *table) replacement(i *index) *index {
	for _, other := range t.indexes {
		if other.replaces(i) && !slices.ContainsFunc(t.indexes, func(third *index) bool { return third.replaces(other) }) {
			return other
		}
	}
	return nil
}

func (c *catalog) finding(kind Kind, t *table, i *index, evidence string) Finding {
	f := Finding{Kind: kind, Database: c.database, Table: t.Name, Index: i.Name, Bytes: i.size(), Evidence: evidence}
	f.SQL = []string{"DROP INDEX CONCURRENTLY " + i.Name + ";"}
	if i.Partitioned { // Postgres cannot drop those concurrently
		f.SQL = withLockTimeout("DROP INDEX " + i.Name + ";")
	}
	return f
}

// withLockTimeout keeps a statement that needs a short lock from making other sessions queue.
func withLockTimeout(sql string) []string {
	return []string{"SET lock_timeout = '2s';", sql, "RESET lock_timeout;"}
}

// surplus returns the redundant indexes, and those that may go if nothing scans them. An index that
// replaces another is in neither list, so that all advice can be followed at once.
func (c *catalog) surplus() (redundant []Finding, droppable []Droppable) {
	kept := map[*index]bool{}
	for _, t := range c.list {
		for _, i := range t.indexes {
			other := t.replacement(i)
			if other == nil || t.Extension {
				continue
			}
			const mostGrowth = 3 // its scans would read that many times the pages
			isPrefixOfSimilar := !i.anyPart(c.servesForeignKey) && other.size() <= mostGrowth*i.size()
			if isTwin := len(other.Keys) == len(i.Keys); isTwin || isPrefixOfSimilar {
				kept[other], kept[i] = true, true
				redundant = append(redundant, c.finding(Redundant, t, i, redundancy(i, other)))
			}
		}
	}
	hasPurpose := func(i *index) bool { return kept[i] || c.servesForeignKey(i) }
	for _, t := range c.list {
		for _, i := range t.indexes {
			if i.mayBeDropped() && !t.Extension && !i.anyPart(hasPurpose) {
				droppable = append(droppable, Droppable{i.OID, c.finding(Unused, t, i, "")})
			}
		}
	}
	return redundant, droppable
}

func redundancy(i, other *index) string {
	verb := "has"
	if len(other.Keys) > len(i.Keys) {
		verb = "begins with"
	}
	return fmt.Sprintf("%s %s the same columns, with the same operator classes, collations, order and predicate.", other.Name, verb)
}

// invalid returns the findings about the indexes with these names.
func (c *catalog) invalid(names []string) (findings []Finding) {
	for _, t := range c.list {
		for _, i := range t.indexes {
			if !i.Valid && slices.Contains(names, i.Name) {
				findings = append(findings, c.invalidFinding(t, i))
			}
		}
	}
	return findings
}

// rebuildSuffix is what REINDEX CONCURRENTLY adds to the name of the new index, and then to that of the old one.
var rebuildSuffix = regexp.MustCompile(`_cc(?:new|old)\d*"?$`)

func (c *catalog) invalidFinding(t *table, i *index) Finding {
	const useless = "No query can use it, but writes may still update it. "
	twin := slices.IndexFunc(t.indexes, func(other *index) bool {
		enforcesTheSame := other.Unique && len(other.Keys) == len(i.Keys)
		return other.covers(i) && (!i.Unique || enforcesTheSame)
	})
	switch {
	case !i.Live || rebuildSuffix.MatchString(i.Name) && i.Parent == 0:
		return c.finding(Invalid, t, i, "A concurrent drop or rebuild was interrupted, and has left it behind.")
	case twin >= 0 && i.Parent == 0:
		return c.finding(Invalid, t, i, useless+t.indexes[twin].Name+" does its work.")
	}
	f := c.finding(Invalid, t, i, useless+"A concurrent build or drop has failed or was interrupted, as by a switchover.")
	f.SQL = []string{"REINDEX INDEX CONCURRENTLY " + i.Name + ";"}
	if i.Unique {
		f.Evidence += " If the table has duplicates, the rebuild fails too. The first statement lists them."
		f.SQL = append([]string{t.duplicatesSQL(i)}, f.SQL...)
	}
	return f
}

// duplicatesSQL lists the keys that a unique index would refuse, and no others.
func (t *table) duplicatesSQL(i *index) string {
	var keys, conditions []string
	for _, k := range i.Keys {
		keys = append(keys, k.Column)
		if !i.NullsEqual {
			conditions = append(conditions, "("+k.Column+") IS NOT NULL")
		}
	}
	if i.Predicate != "" {
		conditions = append(conditions, i.Predicate)
	}
	return fmt.Sprintf("SELECT %[1]s, count(*) FROM %[2]s WHERE %[3]s GROUP BY %[1]s HAVING count(*) > 1;",
		strings.Join(keys, ", "), t.Name, cmp.Or(strings.Join(conditions, " AND "), "true"))
}

// createSQL builds a partitioned table's index on each partition first. The last statement then only attaches those.
func (t *table) createSQL(method string, columns []string) (sql []string) {
	list := method + " (" + strings.Join(columns, ", ") + ");"
	for _, leaf := range t.leaves() {
		sql = append(sql, "CREATE INDEX CONCURRENTLY ON "+leaf.Name+list)
	}
	if t.Partitioned {
		sql = append(sql, withLockTimeout("CREATE INDEX ON "+t.Name+list)...)
	}
	return sql
}
