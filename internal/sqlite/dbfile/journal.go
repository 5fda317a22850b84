package dbfile

import (
	"context"
	"database/sql"
)

// JournalRow is one version of a path in a directory that is not a database. Package filetree gives it its meaning.
type JournalRow struct {
	ID      int64
	Name    string
	Version []byte
}

// JournalUpdate is a change to a catalog's journal.
type JournalUpdate struct {
	Add    []JournalRow
	Remove []int64

	// These change the table of late files, which has one row for each name.
	AddLate    []JournalRow
	RemoveLate []string
}

// IsEmpty reports whether it changes nothing.
func (u JournalUpdate) IsEmpty() bool {
	return len(u.Add)+len(u.Remove)+len(u.AddLate)+len(u.RemoveLate) == 0
}

// updateJournal is part of a transaction. The caller holds d.mu.
func (d *DB) updateJournal(u JournalUpdate) error {
	if u.IsEmpty() {
		return nil
	}
	if err := d.exec("CREATE TABLE IF NOT EXISTS journal (id INTEGER PRIMARY KEY, name BLOB NOT NULL, version TEXT NOT NULL)"); err != nil {
		return err
	}
	for _, row := range u.Add {
		if err := d.exec("INSERT INTO journal VALUES (?, CAST(? AS BLOB), ?)", row.ID, row.Name, string(row.Version)); err != nil {
			return err
		}
	}
	for _, id := range u.Remove {
		if err := d.exec("DELETE FROM journal WHERE id = ?", id); err != nil {
			return err
		}
	}
	return d.updateLate(u)
}

func (d *DB) updateLate(u JournalUpdate) error {
	if err := d.exec("CREATE TABLE IF NOT EXISTS late (id INTEGER PRIMARY KEY, name BLOB NOT NULL UNIQUE, version TEXT NOT NULL)"); err != nil {
		return err
	}
	for _, row := range u.AddLate {
		if err := d.exec("REPLACE INTO late (name, version) VALUES (CAST(? AS BLOB), ?)", row.Name, string(row.Version)); err != nil {
			return err
		}
	}
	for _, name := range u.RemoveLate {
		if err := d.exec("DELETE FROM late WHERE name = CAST(? AS BLOB)", name); err != nil {
			return err
		}
	}
	return nil
}

// Journal returns a catalog's journal in the order of its IDs.
func (d *DB) Journal() ([]JournalRow, error) { return d.rows(context.Background(), "journal", 0) }

// Late returns the files that a catalog's databases have not waited for.
func (d *DB) Late() ([]JournalRow, error) { return d.rows(context.Background(), "late", 0) }

// ReadJournal returns the rows from an ID on and the late files, of a catalog that has no WAL. It takes no lock.
func ReadJournal(ctx context.Context, path string, from int64) (journal, late []JournalRow, err error) {
	d, err := peek(path, "immutable=1&mode=ro")
	if err != nil {
		return nil, nil, explain(path, err)
	}
	defer d.Close()
	if journal, err = d.rows(ctx, "journal", from); err != nil {
		return nil, nil, err
	}
	late, err = d.rows(ctx, "late", 0)
	return journal, late, err
}

func (d *DB) rows(ctx context.Context, table string, from int64) ([]JournalRow, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	rows, err := scanRows(ctx, d.conn, table, from)
	return rows, explain(d.path, err)
}

func scanRows(ctx context.Context, conn *sql.Conn, table string, from int64) (all []JournalRow, err error) {
	var tables int
	if err := conn.QueryRowContext(ctx, "SELECT count(*) FROM sqlite_schema WHERE name = ?", table).Scan(&tables); err != nil || tables == 0 {
		return nil, err
	}
	rows, err := conn.QueryContext(ctx, "SELECT id, name, version FROM "+table+" WHERE id >= ? ORDER BY id", from)
	if err != nil {
		return nil, err
	}
	defer func() { _ = rows.Close() }()
	for rows.Next() {
		var row JournalRow
		if err := rows.Scan(&row.ID, &row.Name, &row.Version); err != nil {
			return nil, err
		}
		all = append(all, row)
	}
	return all, rows.Err()
}
