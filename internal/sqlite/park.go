package sqlite

import (
	"os"
	"path/filepath"

	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
)

// parkWALs leaves each file of a cleanly stopped primary complete by itself, as SQLite does.
// After any other stop, the WAL is the proof that the file is newer than the replica.
func (n *node) parkWALs() {
	if n.stoppedCleanly && n.dir.Role == rolePrimary {
		_ = os.Mkdir(n.dir.path(parkedDir), 0o700) // the move reports a failure
		n.moveWALs(dbfile.ParkWAL)
	}
}

// returnWALs lets the files that are unchanged since parkWALs resume their epoch.
func (n *node) returnWALs() {
	if n.stoppedCleanly = exists(n.dir.path(parkedDir)); n.stoppedCleanly {
		n.moveWALs(dbfile.ReturnWAL)
		_ = os.RemoveAll(n.dir.path(parkedDir)) // the files have every commit of the others
	}
}

func (n *node) moveWALs(move func(path, dir string) error) {
	paths := []string{n.Path}
	if n.directory != nil {
		for _, name := range n.directory.databases() {
			paths = append(paths, filepath.Join(n.directory.root, name))
		}
	}
	for _, path := range paths {
		if err := move(path, n.dir.path(parkedDir)); err != nil {
			n.Log.Info("cannot move the checkpointed WAL", "path", path, "error", err)
		}
	}
}
