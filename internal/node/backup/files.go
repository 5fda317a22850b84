package backup

import (
	"path/filepath"

	"github.com/holdfast-db/holdfast/internal/sys/statefile"
)

const fileFormat = 1

// stateFiles are what a member remembers of the archive across a restart.
type stateFiles struct {
	inUse    *statefile.File[inUseFile]
	findings *statefile.File[divergedFile]
	starts   *statefile.File[startsFile]
}

func filesIn(stateDir string) stateFiles {
	return stateFiles{
		inUse:    &statefile.File[inUseFile]{Path: filepath.Join(stateDir, "archives.json"), Format: fileFormat},
		findings: &statefile.File[divergedFile]{Path: filepath.Join(stateDir, "archive-diverged.json"), Format: fileFormat},
		starts:   &statefile.File[startsFile]{Path: filepath.Join(stateDir, "archive-starts.json"), Format: fileFormat},
	}
}
