package layout

import (
	"crypto/sha256"
	"fmt"
	"path/filepath"
	"strings"

	"github.com/holdfast-db/holdfast/internal/sys/fileops"
)

// These hold, relative to a directory, files that are on their way into place, and those of the host's own that were in the way.
const (
	IncomingDir = HiddenDir + "/incoming"
	StagedDir   = HiddenDir + "/staged"
	KeptDir     = HiddenDir + "/kept"
)

// PocketBaseScratch holds each of PocketBase's backups for a moment, and its whole old directory after a restore.
const PocketBaseScratch = ".pb_temp_to_delete"

// IsInside reports whether name is a clean path below a directory.
func IsInside(name string) bool {
	return name != "." && filepath.IsLocal(name) && filepath.Clean(name) == name && !strings.Contains(name, "\x00")
}

// DatabaseOf returns the name of the database whose journal would have this name, or else the name itself.
func DatabaseOf(name string) string {
	for _, suffix := range []string{"-wal", "-shm", "-journal"} {
		if database, found := strings.CutSuffix(name, suffix); found {
			return database
		}
	}
	return name
}

// MayBeOtherFile reports whether a path in a directory can be replicated as a plain file, a link or a subdirectory.
// That rules out whatever leads outside, and whatever belongs to holdfast or to a database. Only its contents tell a rollback journal.
func MayBeOtherFile(name string) bool {
	if !IsInside(name) {
		return false
	}
	for part := range strings.SplitSeq(name, "/") {
		owner, isState := strings.CutSuffix(part, StateSuffix)
		if part == HiddenDir || part == "lost+found" || isState && DatabaseName.MatchString(owner) {
			return false
		}
	}
	if database := DatabaseOf(name); database != name && DatabaseName.MatchString(database) && !strings.HasSuffix(name, "-journal") {
		return false
	}
	if !strings.Contains(name, ".old-") && !strings.Contains(name, "."+ModifiedLabel) && !strings.Contains(name, "."+ReplicatedLabel) {
		return true
	}
	kept := KeptName.FindStringSubmatch(name)
	return kept == nil || !NamesDatabase(kept[1]) && !strings.HasPrefix(kept[2], "old-")
}

// PlainMarker is the file whose existence says that a SQLite file is a backup or an upload, which holdfast never changes.
func PlainMarker(root, name string) string {
	return filepath.Join(root, HiddenDir, "plain", fmt.Sprintf("%.12x", sha256.Sum256([]byte(name))))
}

// IsPlain reports whether a SQLite file has a PlainMarker.
func IsPlain(root, name string) bool { return fileops.MayExist(PlainMarker(root, name)) }
