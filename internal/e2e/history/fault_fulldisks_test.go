package history

import (
	"errors"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// full-disks leaves every member 400 MB, and fills a table until the cluster refuses. The undo drops the
// table, before or after it has enlarged the disks.
var _ = register(operation{name: "full-disks", kind: fault, roles: primaryOnly, claims: aCopy | membership | oldBackups | postgresVersion, needsCommits: true,
	tells: []string{"disk-reserve"}, warnsFirst: alarm.DiskSpace, run: func(a *act) func() {
		members := a.members()
		for _, m := range members {
			a.try(func() error { return a.leaveFree(m, 400<<20) })
		}
		a.sql("CREATE TABLE IF NOT EXISTS filler (v text)")
		var stop, refused atomic.Bool
		var filler sync.WaitGroup
		filler.Go(func() { // it goes on, because the cluster takes writes again whenever it has freed WAL
			for !stop.Load() && a.ctx.Err() == nil {
				_, err := a.query(a.pooledLogin(appDatabase), "INSERT INTO filler SELECT repeat(md5(n::text), 30) FROM generate_series(1, 10000) n")
				if err != nil {
					refused.CompareAndSwap(false, strings.Contains(err.Error(), "disk is nearly full"))
					wait.Sleep(a.ctx, 100*time.Millisecond)
				}
			}
		})
		a.await(recovery, "a refusal for lack of space", func() error {
			if !refused.Load() {
				return errors.New("there was none")
			}
			return nil
		})
		drop := func() { a.sql("DROP TABLE IF EXISTS filler") }
		dropFirst := choose(a, true, false)
		return func() {
			stop.Store(true)
			filler.Wait()
			if dropFirst {
				drop()
			}
			for _, m := range members {
				a.try(func() error { return a.setDiskSize(m, 0) })
			}
			drop()
		}
	}})

// setDiskSize takes 0 for no limit.
func (a *act) setDiskSize(m *member, bytes int64) error {
	return m.Host.(place.DiskController).SetDisk(a.ctx, map[string]string{"size": strconv.FormatInt(bytes, 10)})
}

func (a *act) leaveFree(m *member, bytes int64) error {
	if err := a.setDiskSize(m, 1<<40); err != nil { // only a disk with a size counts its own files
		return err
	}
	out, err := a.shell(m, `df -B1 --output=used "$1" | tail -1`, m.pgData())
	used, parseErr := strconv.ParseInt(strings.TrimSpace(out), 10, 64)
	if err = errors.Join(err, parseErr); err != nil {
		return fmt.Errorf("measure the disk of %s: %w", m.Name(), err)
	}
	return a.setDiskSize(m, used+bytes)
}
