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

	Highest cluster.Timeline // the highest number in use
}

// CheckArchive refuses a recovery beside a primary that only the archive shows.
func CheckArchive(a Archive) error {
	if !a.Written {
		return nil
	}
	return fmt.Errorf("%w: a primary is writing to %s. For a drill on a copy of a host, set another archive.url (and archive.copy_to) in its node.yaml, "+
		"run `holdfast config reload`, and recover again. Otherwise stop that primary first", ErrAlive, a.URL)
}
