package dbfile

import (
	"context"
	"database/sql"
	"fmt"
	"strings"

	sqlite3 "modernc.org/sqlite/lib"
)

// Check verifies a file that has no WAL and that nothing else writes. It returns ErrCorrupt
// only for damage on which all SQLite versions agree. Warnings name virtual tables whose
// index differs from what this SQLite computes, as it may after a change of version.
func Check(ctx context.Context, path string) (warnings []string, err error) {
	if err := checkStructure(ctx, path); err != nil {
		return nil, err
	}
	pool, err := connect(path, "immutable=1&mode=ro")
	if err != nil {
		return nil, err
	}
	defer func() { _ = pool.Close() }()
	pool.SetMaxOpenConns(1) // for the temporary table
	tables, err := virtualTables(ctx, pool)
	if code := resultCode(err); code == sqlite3.SQLITE_CORRUPT || code == sqlite3.SQLITE_NOTADB || code == sqlite3.SQLITE_ERROR {
		return nil, corrupt("its schema is unreadable: %v", err)
	} else if err != nil {
		return nil, explain(path, err)
	}
	for _, table := range tables {
		var verdict string
		err := pool.QueryRowContext(ctx, "PRAGMA quick_check("+quote(table)+")").Scan(&verdict)
		switch {
		case ctx.Err() != nil:
			return nil, ctx.Err()
		case verdict == "ok", resultCode(err) == sqlite3.SQLITE_ERROR: // the application's own module or tokenizer
			continue
		case err != nil:
			verdict = err.Error()
		}
		if err := readIndex(ctx, pool, table); err != nil {
			return nil, corrupt("the index of %s is unreadable: %v", table, err)
		}
		warnings = append(warnings, fmt.Sprintf("%s: %s", table, verdict))
	}
	return warnings, nil
}

// CheckIntegrity is Check, and then SQLite's own integrity_check, which also compares each index with its table.
// It leaves that out if it needs the application's collations or functions.
func CheckIntegrity(ctx context.Context, path string) error {
	if _, err := Check(ctx, path); err != nil {
		return err
	}
	pool, err := connect(path, "immutable=1&mode=ro")
	if err != nil {
		return err
	}
	defer func() { _ = pool.Close() }()
	var verdict string
	switch err := pool.QueryRowContext(ctx, "PRAGMA integrity_check(1)").Scan(&verdict); {
	case verdict == "ok", resultCode(err) == sqlite3.SQLITE_ERROR:
		return nil
	case err != nil:
		return explain(path, err)
	}
	return corrupt("%s", verdict)
}

func quote(name string) string { return `"` + strings.ReplaceAll(name, `"`, `""`) + `"` }

func virtualTables(ctx context.Context, pool *sql.DB) (names []string, err error) {
	rows, err := pool.QueryContext(ctx, "SELECT name FROM sqlite_schema WHERE type = 'table' AND coalesce(rootpage, 0) = 0")
	if err != nil {
		return nil, err
	}
	defer func() { _ = rows.Close() }()
	for rows.Next() {
		var name string
		if err := rows.Scan(&name); err != nil {
			return nil, err
		}
		names = append(names, name)
	}
	return names, rows.Err()
}

// readIndex reads a whole FTS5 or R*Tree index without comparing it with the indexed rows.
func readIndex(ctx context.Context, pool *sql.DB, table string) error {
	var terms int64
	_, err := pool.ExecContext(ctx, "DROP TABLE IF EXISTS temp.terms; CREATE VIRTUAL TABLE temp.terms USING fts5vocab(main, "+quote(table)+", instance)")
	if err == nil {
		err = pool.QueryRowContext(ctx, "SELECT count(*) FROM temp.terms").Scan(&terms)
	}
	if resultCode(err) == sqlite3.SQLITE_ERROR { // not FTS5
		err = pool.QueryRowContext(ctx, "SELECT count(*) FROM main."+quote(table)).Scan(&terms)
	}
	if resultCode(err) == sqlite3.SQLITE_CORRUPT {
		return err
	}
	return nil
}
