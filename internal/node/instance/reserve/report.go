package reserve

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"golang.org/x/sys/unix"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/instance/diskspace"
	"github.com/holdfast-db/holdfast/internal/node/instance/session"
	"github.com/holdfast-db/holdfast/internal/text/units"
)

const (
	reportInterval = 10 * time.Second
	named          = 3  // tables in each list
	resolved       = 20 // relations whose table is looked up, for each list
)

// reporter raises the alarm on a primary that refuses writes, and says what takes the space.
type reporter struct {
	*Keeper
	before   sizes // when the level stopped being ample
	beforeAt time.Time
}

// relation is a table, an index or a TOAST table, as its files name it.
type relation struct{ database, file uint32 }

type sizes map[relation]int64

func (r *reporter) round(ctx context.Context, s state) time.Duration {
	if s.view.Level == cluster.SpaceAmple {
		r.before = nil
	} else if r.before == nil {
		r.before, r.beforeAt = r.relationSizes(), time.Now()
	}
	if !s.refuses() {
		r.Alarms.Set(alarm.DiskReserve, "")
		return time.Hour
	}
	if _, primary := r.server(); !primary {
		r.Alarms.Set(alarm.DiskReserve, "")
		return idleInterval
	}
	began := time.Now()
	r.Alarms.Set(alarm.DiskReserve, r.describe(ctx, s))
	return max(reportInterval, 20*time.Since(began))
}

func (r *reporter) describe(ctx context.Context, s state) string {
	text := fmt.Sprintf("writes are refused until the disk of %s has %s free, and it has %s", s.path, units.Bytes(s.disk.Resume()), units.Bytes(s.disk.Free))
	if s.view.Of != r.Self {
		text = "writes are refused, because the disk of the synchronous standby " + string(s.view.Of) + " is nearly full"
	}
	now, growth := r.relationSizes(), sizes{}
	for x, bytes := range now {
		growth[x] = bytes - r.before[x]
	}
	if list := r.largestTables(ctx, now); list != "" {
		text += ". The largest tables are " + list
	}
	if list := r.largestTables(ctx, growth); list != "" {
		text += ". These grew most since " + r.beforeAt.UTC().Format("Jan 2 15:04 MST") + ": " + list
	}
	text += ". To free space, run DROP TABLE or TRUNCATE, or DELETE and then `holdfast disk shrink DATABASE TABLE`"
	seen, _ := r.observed.Last()
	return text + describeSlots(seen.Slots, s.walDisk.Reserve()/4) + r.describeOtherFiles(s)
}

// describeSlots names the slots that keep at least so many bytes of WAL.
func describeSlots(slots []cluster.Slot, least int64) (text string) {
	for _, slot := range slots {
		switch kept := units.Bytes(slot.Kept); {
		case slot.Kept < least:
		case slot.Member.Incarnation != 0:
			text += fmt.Sprintf(". %s of WAL wait for the standby %s", kept, slot.Member.Node)
		case strings.HasPrefix(slot.Name, "holdfast_archive"):
			text += fmt.Sprintf(". %s of WAL wait for the archive: if it fails, repair it, or accept a gap with `holdfast disk release-wal`", kept)
		default:
			text += fmt.Sprintf(". %s of WAL wait for the slot %s: start its consumer, or run SELECT pg_drop_replication_slot('%[2]s')", kept, slot.Name)
		}
	}
	return text
}

// describeOtherFiles says so if a tenth of the disk holds something else than the data directory and the WAL.
func (r *reporter) describeOtherFiles(s state) string {
	var st unix.Statfs_t
	if unix.Statfs(s.path, &st) != nil {
		return ""
	}
	other := int64(st.Blocks-st.Bfree) * st.Bsize // without the blocks that are kept for root
	if s.path == r.DataDir {
		other -= diskspace.TreeSize(r.DataDir+"/") + ballastSize
	}
	if link, _ := os.Readlink(r.walDir()); s.path != r.DataDir || link != "" && s.shared {
		other -= size(r.segments())
	}
	if other < s.disk.Size/10 {
		return ""
	}
	return fmt.Sprintf(". Other files take about %s: find them with `du -xah $(stat -c %%m %s/) | sort -h | tail`", units.Bytes(other), s.path)
}

// relationSizes reads the file system, which takes no lock and covers tables that are not committed yet.
func (r *reporter) relationSizes() sizes {
	all := sizes{}
	databases, _ := os.ReadDir(filepath.Join(r.DataDir, "base"))
	for _, d := range databases {
		database, err := strconv.ParseUint(d.Name(), 10, 32)
		if err != nil {
			continue
		}
		files, _ := os.ReadDir(filepath.Join(r.DataDir, "base", d.Name()))
		for _, f := range files {
			number, _, _ := strings.Cut(f.Name(), ".")
			file, err := strconv.ParseUint(number, 10, 32) // not the maps of free space and visibility
			if err != nil {
				continue
			}
			if info, err := f.Info(); err == nil {
				all[relation{uint32(database), uint32(file)}] += info.Size()
			}
		}
	}
	return all
}

// tableSQL counts an index, a TOAST table and its index for their table.
const tableSQL = `SELECT coalesce((SELECT oid FROM pg_class WHERE reltoastrelid = owner), owner)::regclass::text
	FROM pg_filenode_relation(0, $1) r, coalesce((SELECT indrelid FROM pg_index WHERE indexrelid = r), r::oid) owner WHERE r IS NOT NULL`

// largestTables lists the tables of the largest relations. It leaves out those that it cannot name.
func (r *reporter) largestTables(ctx context.Context, all sizes) string {
	ctx, cancel := context.WithTimeout(ctx, session.QueryTimeout)
	defer cancel()
	tables := map[string]int64{}
	_ = r.sessions.WithNew(ctx, func(home *pgx.Conn) error {
		for _, x := range largest(all, resolved) {
			if name, err := tableOf(ctx, home, x); err == nil {
				tables[name] += all[x]
			}
		}
		return nil
	})
	var list []string
	for _, name := range largest(tables, named) {
		list = append(list, name+" ("+units.Bytes(tables[name])+")")
	}
	return strings.Join(list, ", ")
}

func tableOf(ctx context.Context, home *pgx.Conn, x relation) (string, error) {
	var database, table string
	if err := home.QueryRow(ctx, "SELECT datname::text FROM pg_database WHERE oid = $1", x.database).Scan(&database); err != nil {
		return "", err
	}
	c, err := session.ConnectToInspect(ctx, home, database)
	if err != nil {
		return "", err
	}
	defer session.Close(c)
	err = c.QueryRow(ctx, tableSQL, x.file).Scan(&table)
	return table + " in " + database, err
}

// largest returns up to n keys with a megabyte or more, the largest first.
func largest[K comparable](all map[K]int64, n int) []K {
	keys := slices.DeleteFunc(slices.Collect(maps.Keys(all)), func(k K) bool { return all[k] < 1<<20 })
	slices.SortFunc(keys, func(a, b K) int { return cmp.Compare(all[b], all[a]) })
	return keys[:min(n, len(keys))]
}
