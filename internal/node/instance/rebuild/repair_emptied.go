package rebuild

import (
	"encoding/binary"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/archive/pagelist"
	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/sys/atomicfile"
)

// A page of zeros has no checksum. If the source's disk has lost a page, the one that a repair
// replaces may be the last good copy. It may also just stem from a diverged timeline.

// maxEmptiedPages bounds the pages that are kept, over all repairs.
const maxEmptiedPages = 4096

func (rb *Rebuilder) replacedPagesDir() string {
	return filepath.Join(rb.StateDir, "replaced-pages")
}

// CheckReplacedPages keeps the alarm up until a user has removed the pages. It does no I/O while there are none.
func (rb *Rebuilder) CheckReplacedPages() {
	kept := rb.pagesKept.Load()
	if rb.noReplacedPagesAt == kept+1 {
		return
	}
	text := ""
	if entries, _ := os.ReadDir(rb.replacedPagesDir()); len(entries) > 0 {
		text = fmt.Sprintf("a rebuild replaced %d of this member's pages with its source's zeros, which may be damage there. The former pages, such as %s, are in %s: check those tables for missing rows, then remove that directory",
			len(entries), entries[len(entries)-1].Name(), rb.replacedPagesDir())
	} else {
		rb.noReplacedPagesAt = kept + 1
	}
	rb.Alarms.Set(alarm.PagesReplaced, text)
}

// changedAfter reports whether the page's LSN is beyond lsn. A standby's backup may have zeros for such a
// page, which it has replayed but not yet written.
func changedAfter(page []byte, lsn wal.LSN) bool {
	order := binary.NativeEndian
	return wal.LSN(order.Uint32(page))<<32|wal.LSN(order.Uint32(page[4:])) > lsn
}

// keepEmptiedPages returns repair.Steps.Emptied for one repair. The first page has the source check its own.
func (rb *Rebuilder) keepEmptiedPages(source cluster.NodeID) func(pagelist.Path, int64, []byte) error {
	dir, began, saved := rb.replacedPagesDir(), time.Now().UTC().Format("20060102T150405"), 0
	save := func(file pagelist.Path, n int64, page []byte) error {
		saved++
		if saved > maxEmptiedPages {
			return nil
		} else if saved == 1 {
			rb.Log.Warn("the source has zeros where this member had a page: keeping such pages, and checking the source", "source", source, "file", file.Name, "block", n, "dir", dir)
			if rb.agent.Suspect != nil {
				rb.agent.Suspect(source)
			}
			if err := os.MkdirAll(dir, 0o700); err != nil {
				return err
			}
		}
		if saved%256 == 1 {
			keepNewest(dir, maxEmptiedPages-256)
		}
		name := fmt.Sprintf("%s-%d-%s-block-%d", began, file.Tablespace, strings.ReplaceAll(file.Name, "/", "-"), n)
		defer rb.pagesKept.Add(1)
		return atomicfile.Write(filepath.Join(dir, name), page, 0o600)
	}
	return func(file pagelist.Path, n int64, page []byte) error {
		done := make(chan error)
		go func() { done <- save(file, n, page) }() // the calling thread acts as the Postgres user
		return <-done
	}
}

// keepNewest removes all but the last n files of dir, by name.
func keepNewest(dir string, n int) {
	entries, _ := os.ReadDir(dir)
	for _, e := range entries[:max(0, len(entries)-n)] {
		_ = os.Remove(filepath.Join(dir, e.Name()))
	}
}
