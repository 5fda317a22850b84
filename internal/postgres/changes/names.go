package changes

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"fmt"
	"math"
	"slices"
	"strings"

	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
)

// catalogID is the OID of a system catalog, which is also its file until VACUUM FULL rewrites it.
type catalogID uint32

const (
	noCatalog   catalogID = 0
	pgAttribute catalogID = 1249
	pgClass     catalogID = 1259
	pgDatabase  catalogID = 1262
	pgInherits  catalogID = 2611
	pgNamespace catalogID = 2615

	firstUserOID        = 16384
	droppedColumnPrefix = "........pg.dropped."
	unknownRelation     = "(a table or index whose name is not in this WAL)"
)

// class is a row of pg_class.
type class struct {
	oid, schema       uint32
	file, tablespace  uint32
	name              string
	rows              float32
	kind, persistence byte
}

func (c class) isUsersTable() bool {
	return c.oid >= firstUserOID && c.persistence != 't' && (c.kind == 'r' || c.kind == 'p')
}

// isUsersIndexOrView leaves out the indexes that REINDEX CONCURRENTLY drops.
func (c class) isUsersIndexOrView() bool {
	isTransient := strings.HasPrefix(c.name, "pg_toast_") || strings.Contains(c.name, "_ccold") || strings.Contains(c.name, "_ccnew")
	return c.oid >= firstUserOID && c.persistence != 't' && strings.IndexByte("iIvm", c.kind) >= 0 && !isTransient
}

// Catalog is what a running server knows of a database. That of database 0 has the shared catalogs.
type Catalog struct {
	name    string
	schemas map[uint32]string
	byOID   map[uint32]class
	byFile  map[uint32]class
	parents map[uint32]uint32 // of partitions and inheriting tables
	// references has the tables to which each table has a foreign key, all by their qualified names.
	references map[string][]string
}

func (c *Catalog) add(row class) {
	if c.byOID == nil {
		c.byOID, c.byFile = map[uint32]class{}, map[uint32]class{}
	}
	c.byOID[row.oid], c.byFile[row.file] = row, row
}

// names has two catalogs for each database: the server's of today, and what the WAL has shown.
type names struct {
	ask          func(database uint32) Catalog
	live, logged map[uint32]*Catalog
	rows         xlog.Rows
	magic        uint16
}

func newNames(ask func(uint32) Catalog) *names {
	return &names{ask: ask, live: map[uint32]*Catalog{}, logged: map[uint32]*Catalog{}}
}

func (n *names) of(database uint32) (live, logged *Catalog) {
	if n.live[database] == nil {
		n.live[database], n.logged[database] = new(n.ask(database)), &Catalog{schemas: map[uint32]string{}, parents: map[uint32]uint32{}}
	}
	return n.live[database], n.logged[database]
}

// catalogOf tells the files of the catalogs that are followed.
func (n *names) catalogOf(file xlog.Relation) catalogID {
	id := catalogID(file.Number)
	if live, _ := n.of(file.Database); file.Number >= firstUserOID {
		id = catalogID(live.byFile[file.Number].oid)
	}
	if id == pgAttribute || id == pgClass || id == pgDatabase || id == pgNamespace || id == pgInherits {
		return id
	}
	return noCatalog
}

// follow learns names from a record.
func (n *names) follow(c *xlog.Contents, magic uint16) {
	n.magic = magic
	n.rows.Apply(c, func(file xlog.Relation) bool { return n.catalogOf(file) != noCatalog }, n.learn)
}

func (n *names) learn(file xlog.Relation, columns []byte) {
	_, logged := n.of(file.Database)
	oid, name := oidAndName(columns)
	switch catalog := n.catalogOf(file); {
	case catalog == pgInherits && len(columns) >= 8:
		logged.parents[binary.LittleEndian.Uint32(columns)] = binary.LittleEndian.Uint32(columns[4:])
	case oid == 0:
	case catalog == pgClass:
		logged.add(n.classOf(columns))
	case catalog == pgNamespace:
		logged.schemas[oid] = name
	case catalog == pgDatabase && n.logged[oid] != nil:
		n.logged[oid].name = name
	}
}

const nameLength = 64

// oidAndName reads the first two columns, which each of the catalogs has.
func oidAndName(columns []byte) (oid uint32, name string) {
	if len(columns) < 4+nameLength {
		return 0, ""
	}
	text, _, _ := bytes.Cut(columns[4:4+nameLength], []byte{0})
	return binary.LittleEndian.Uint32(columns), string(text)
}

// classOf reads the layout of pg_class.h.
func (n *names) classOf(columns []byte) (c class) {
	const schema, file, tablespace, rows = 68, 88, 92, 100
	persistence := 114
	if n.magic > wal.Magic17 { // relallfrozen
		persistence += 4
	}
	if len(columns) < persistence+2 {
		return c
	}
	word := func(at int) uint32 { return binary.LittleEndian.Uint32(columns[at:]) }
	c.oid, c.name = oidAndName(columns)
	c.schema, c.file, c.tablespace, c.rows = word(schema), word(file), word(tablespace), math.Float32frombits(word(rows))
	c.persistence, c.kind = columns[persistence], columns[persistence+1]
	return c
}

func (n *names) change(database uint32, table class) Change {
	live, logged := n.of(database)
	qualified := func(c class) string {
		return strings.TrimPrefix(cmp.Or(live.schemas[c.schema], logged.schemas[c.schema])+"."+c.name, ".")
	}
	c := Change{Database: cmp.Or(live.name, logged.name, fmt.Sprint("with OID ", database)), Table: qualified(table)}
	const deepest = 16 // two catalogs of different times may form a cycle
	for range deepest {
		parent := cmp.Or(live.parents[table.oid], logged.parents[table.oid])
		table = cmp.Or(live.byOID[parent], logged.byOID[parent])
		if table.oid == 0 {
			break
		}
		c.PartitionOf = qualified(table)
	}
	return c
}

// ofFile names the table in a file. isUsers is false for a catalog, or the overflow of wide rows.
func (n *names) ofFile(file xlog.Relation) (c Change, isUsers bool) {
	live, logged := n.of(file.Database)
	table, known := live.byFile[file.Number]
	if !known {
		table, known = logged.byFile[file.Number]
	}
	if !known {
		return n.change(file.Database, class{name: fmt.Sprintf("(the table in file %d)", file.Number)}), file.Number >= firstUserOID && file.Database != 0
	}
	// A rewrite leaves the old file to a transient table, which it names for the OID of the real one.
	var rewritten uint32
	_, _ = fmt.Sscanf(table.name, "pg_temp_%d", &rewritten)
	if rewritten > 0 {
		table = cmp.Or(live.byOID[rewritten], logged.byOID[rewritten], table)
	}
	return n.change(file.Database, table), table.isUsersTable()
}

func (n *names) ofAction(a action) Change {
	table := a.table
	if a.Action == DroppedColumn {
		live, logged := n.of(a.database)
		table = cmp.Or(live.byOID[table.oid], logged.byOID[table.oid], class{name: fmt.Sprintf("(the table with OID %d)", table.oid)})
	}
	c := n.change(a.database, table)
	c.Action, c.EstimatedRows = a.Action, int64(max(table.rows, 0))
	if a.Action == DroppedColumn {
		c.Column = a.name
	} else if a.name != "" {
		c.Database = a.name
	}
	return c
}

// references reports whether foreign keys lead from the table of child to that of parent.
func (n *names) references(child, parent Change) bool {
	for _, live := range n.live {
		if live.name != child.Database || live.name != parent.Database {
			continue
		}
		for seen, i := []string{child.Table}, 0; i < len(seen); i++ {
			for _, next := range live.references[seen[i]] {
				if next == parent.Table {
					return true
				}
				if !slices.Contains(seen, next) {
					seen = append(seen, next)
				}
			}
		}
	}
	return false
}
