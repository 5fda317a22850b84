package change

import (
	"fmt"

	"github.com/holdfast-db/holdfast/internal/cluster"
)

// Archive is the cluster's archive as a survivor sees it. The zero value means that it has none.
type Archive struct {
	URL     string
	Error   string // why the rest is unknown
	Written bool   // it grows, or its writer answers

	Timeline cluster.Timeline // the latest with WAL
	Highest  cluster.Timeline // the highest number in use
	End      cluster.LSN
	Until    string // its last commit, for people
}

// CheckArchive refuses a recovery beside a primary that only the archive shows.
func CheckArchive(a Archive) error {
	if !a.Written {
		return nil
	}
	return fmt.Errorf("%w: a primary is writing to %s. For a drill on a copy of a host, set another archive.url (and archive.copy_to) in its node.yaml, "+
		"run `holdfast config reload`, and recover again. Otherwise stop that primary first", ErrAlive, a.URL)
}

// ArchiveExposure says what the archive has that the survivor lacks, or returns "".
func ArchiveExposure(a Archive, survivor cluster.Postgres) string {
	switch own := TimelineOf(survivor); {
	case a.Error != "":
		return fmt.Sprintf("The archive cannot be read, so it may have later commits or a running primary: %s.", a.Error)
	case a.Timeline > own || a.Timeline == own && a.End > survivor.End:
		return fmt.Sprintf("The archive has later commits, up to %s. To keep them, do not confirm: create a cluster with `holdfast cluster init --from-archive %s`.", a.Until, a.URL)
	}
	return ""
}
