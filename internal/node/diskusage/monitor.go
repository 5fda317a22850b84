package diskusage

import (
	"context"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/sys/statefile"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

const (
	pollInterval  = 10 * time.Second
	historyFile   = "disk-usage.json"
	historyFormat = 1
)

type storedHistory struct {
	Format  int                `json:"format"`
	Volumes map[string]history `json:"volumes"`
}

// Monitor polls the file systems of one node.
type Monitor struct {
	DataDir         string // empty on a witness
	StateDir        string
	Cloning         func() bool          // a clone is not growth
	MeasureSavedWAL func() api.Directory // optional
	Alarms          *alarm.Board
	Log             *slog.Logger

	volumes  atomic.Pointer[[]api.Volume]
	savedWAL atomic.Pointer[api.Directory]

	// Only Run uses these.
	histories map[string]history
	trends    map[string]trend
	bucket    time.Time // of the trends
	alarmed   bool
}

// Volumes returns the last measurement without waiting for a disk.
func (m *Monitor) Volumes() []api.Volume {
	if m == nil || m.volumes.Load() == nil {
		return nil
	}
	return *m.volumes.Load()
}

// SavedWAL returns the last measurement without waiting for a disk. It is zero if no WAL is saved.
func (m *Monitor) SavedWAL() api.Directory {
	if m == nil {
		return api.Directory{}
	}
	if d := m.savedWAL.Load(); d != nil && d.Bytes > 0 {
		return *d
	}
	return api.Directory{}
}

// Run polls until ctx ends. It blocks while a disk hangs, so do not wait for it.
func (m *Monitor) Run(ctx context.Context) {
	if err := m.load(); err != nil {
		m.Log.Warn("cannot read disk usage history; starting a new one", "error", err)
	}
	for {
		m.update(time.Now(), m.measure())
		if m.MeasureSavedWAL != nil {
			m.savedWAL.Store(new(m.MeasureSavedWAL()))
		}
		if !wait.Sleep(ctx, pollInterval) {
			return
		}
	}
}

func (m *Monitor) load() error {
	m.histories, m.trends = map[string]history{}, map[string]trend{}
	stored, _, err := m.file().Load()
	for name, samples := range stored.Volumes {
		for _, s := range samples { // add enforces order and size
			m.histories[name] = m.histories[name].add(time.Unix(s.Unix, 0), s.Used+s.WAL, s.WAL)
		}
	}
	return err
}

// file is not flushed: that would compete with commits, and the history is expendable.
func (m *Monitor) file() *statefile.File[storedHistory] {
	return &statefile.File[storedHistory]{Path: filepath.Join(m.StateDir, historyFile), Format: historyFormat, NoSync: true}
}

func (m *Monitor) update(now time.Time, found []measurement) {
	cloning, newBucket := m.Cloning(), !now.Truncate(bucket).Equal(m.bucket)
	var volumes []api.Volume
	var warnings []string
	for _, f := range found {
		m.histories[f.Name] = m.histories[f.Name].add(now, f.Size-f.Free, f.wal)
		if cloning {
			delete(m.histories, f.Name)
		}
		if newBucket {
			m.trends[f.Name] = m.histories[f.Name].trend()
		}
		v := m.trends[f.Name].forecast(f.Volume, f.wal)
		volumes = append(volumes, v)
		if text := m.trends[f.Name].warning(v, m.alarmed); text != "" {
			warnings = append(warnings, text+": free space or enlarge it")
		}
		if f.fewInodes {
			warnings = append(warnings, "the disk of "+f.Path+" has used over 95% of its inodes: delete files")
		}
	}
	m.volumes.Store(&volumes)
	m.bucket, m.alarmed = now.Truncate(bucket), len(warnings) > 0
	m.Alarms.Set(alarm.DiskSpace, strings.Join(warnings, "; "))
	if newBucket {
		m.file().Keep(storedHistory{historyFormat, m.histories}, m.Log)
	}
}

type measurement struct {
	api.Volume
	device uint64
	wal    int64 // the size of pg_wal, if it is here

	fewInodes bool
}

// measure reports each file system once.
func (m *Monitor) measure() (found []measurement) {
	add := func(name, path string, wal int64) bool {
		var st unix.Stat_t
		var space unix.Statfs_t
		if unix.Stat(path, &st) != nil || unix.Statfs(path, &space) != nil || space.Blocks == 0 {
			return false
		}
		if i := slices.IndexFunc(found, func(f measurement) bool { return f.device == st.Dev }); i >= 0 {
			found[i].wal += wal
			return true
		}
		free, used := int64(space.Bavail)*space.Frsize, int64(space.Blocks-space.Bfree)*space.Frsize
		found = append(found, measurement{api.Volume{Name: name, Path: path, Size: used + free, Free: free}, st.Dev, wal, space.Ffree < space.Files/20})
		return true
	}
	if m.DataDir != "" {
		if !add("data", m.DataDir, 0) { // before the first clone
			add("data", filepath.Dir(m.DataDir), 0)
		}
		walDir, linkDir := filepath.Join(m.DataDir, "pg_wal"), filepath.Join(m.DataDir, "pg_tblspc")
		add("wal", walDir, allocatedSize(walDir))
		links, _ := os.ReadDir(linkDir)
		for _, l := range links {
			add("tablespace-"+l.Name(), filepath.Join(linkDir, l.Name()), 0)
		}
	}
	add("state", m.StateDir, 0)
	return found
}

// allocatedSize counts blocks, because file sizes overstate usage on a compressing file system.
func allocatedSize(dir string) (size int64) {
	entries, _ := os.ReadDir(dir)
	for _, e := range entries {
		var st unix.Stat_t
		if unix.Lstat(filepath.Join(dir, e.Name()), &st) == nil {
			size += st.Blocks * 512
		}
	}
	return size
}
