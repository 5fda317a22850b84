package localwal

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
)

// A primary that dies inside a record, as on a full disk, leaves its beginning behind. If that reaches
// the end of a segment, a standby asks for the next one on the new timeline, which may never get that far.

// endsAtFork reports whether the cluster has left this WAL's timeline exactly where its last record ends.
// Whatever follows that record is then in no history.
func (wf *Files) endsAtFork(rep wal.Report) bool {
	chain, err := wf.Chain()
	_, common, diverged := cluster.Locate(chain, rep.History, rep.End)
	return err == nil && !diverged && common < len(chain) && chain[common].Fork == rep.End && rep.Replayable == rep.End
}

// EraseTornRecord zeroes the rest of the page at which a stopped server's WAL ends, if that is at a fork.
func (wf *Files) EraseTornRecord(rep wal.Report) error {
	if !wf.endsAtFork(rep) {
		return nil
	}
	end := wal.LSN(rep.End)
	segment := wal.SegmentAt(rep.History[len(rep.History)-1].Timeline, end, wal.LSN(rep.SegSize))
	err := wf.User.As(func() error {
		f, err := os.OpenFile(filepath.Join(wf.DataDir, "pg_wal", segment.Name()), os.O_WRONLY, 0)
		if err != nil {
			return err
		}
		_, err = f.WriteAt(make([]byte, wal.PageSize-end%wal.PageSize), int64(end-segment.Start))
		return errors.Join(err, f.Close())
	})
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("erase the unfinished record at %s: %w", end, err)
	}
	return nil
}
