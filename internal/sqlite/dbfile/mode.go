package dbfile

import (
	"context"
	"io/fs"
	"os"
)

// A primary keeps its file's mode in the second row of _holdfast, so that the mode reaches every copy together with the data.

// privateMode is the least that holdfast needs, and the mode of a database that has recorded none.
const privateMode fs.FileMode = 0o600

func usableMode(mode fs.FileMode) fs.FileMode { return mode&0o666 | privateMode }

func (d *DB) mode() fs.FileMode {
	info, err := os.Stat(d.path)
	if err != nil {
		return privateMode
	}
	return usableMode(info.Mode())
}

// recordMode belongs to the transaction of a Mark. The caller holds d.mu.
func (d *DB) recordMode() error {
	return d.exec("REPLACE INTO _holdfast VALUES (2, 'mode', 0, ?)", int64(d.mode()))
}

// The caller holds d.mu.
func (d *DB) recordedMode() fs.FileMode {
	var mode uint32
	_ = d.conn.QueryRowContext(context.Background(), "SELECT revision FROM _holdfast WHERE id = 2").Scan(&mode) // a plain Litestream replica has no such table
	return usableMode(fs.FileMode(mode))
}

// RestoreMode gives a restored file the mode that its primary has recorded.
func RestoreMode(path string) error {
	d, err := peek(path, "immutable=1&mode=ro")
	if err != nil {
		return err
	}
	defer d.Close()
	return os.Chmod(path, d.recordedMode())
}
