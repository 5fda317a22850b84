package monitor

import (
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"sync"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/instance/datadir"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgenv"
	"github.com/holdfast-db/holdfast/internal/sys/fileops"
)

// PromotionWatch tells a timeline that pg_promote() began in the data directory from those that
// the cluster gave it. The WAL cannot: both may have the same number and fork.
type PromotionWatch struct {
	*pgenv.Env
	data *datadir.Directory

	mu   sync.Mutex
	note timelineNote

	saveMu sync.Mutex // held during I/O
}

// NewPromotionWatch does no I/O.
func NewPromotionWatch(en *pgenv.Env, data *datadir.Directory) *PromotionWatch {
	return &PromotionWatch{Env: en, data: data}
}

// timelineNote is the content of timeline.json in the state directory.
type timelineNote struct {
	Format       int                 `json:"format"`
	Incarnation  cluster.Incarnation `json:"incarnation"`
	Accepted     cluster.Timeline    `json:"accepted"`                // last streamed, or led as the elected primary
	SelfPromoted cluster.Timeline    `json:"self_promoted,omitempty"` // begun by someone else's promotion
}

const timelineNoteFormat = 1

func (pw *PromotionWatch) path() string { return filepath.Join(pw.StateDir, "timeline.json") }

// Load reads the note. Without one, the next observation is taken as accepted.
func (pw *PromotionWatch) Load() {
	var note timelineNote
	b, err := os.ReadFile(pw.path())
	if err == nil {
		err = json.Unmarshal(b, &note)
	}
	if err == nil && note.Format == timelineNoteFormat {
		pw.note = note
	} else if !errors.Is(err, fs.ErrNotExist) {
		pw.Log.Warn("cannot read the last accepted timeline", "file", pw.path(), "format", note.Format, "error", err)
	}
}

// annotate sets v.SelfPromoted.
func (pw *PromotionWatch) annotate(v *cluster.Postgres) {
	if len(v.History) == 0 || v.Incarnation == 0 {
		return
	}
	t := v.History[len(v.History)-1].Timeline
	pw.mu.Lock()
	was := pw.note
	pw.mu.Unlock()
	next := was
	switch {
	case was.Incarnation != v.Incarnation, v.Running && !v.Primary && v.Upstream != "":
		next = timelineNote{Incarnation: v.Incarnation, Accepted: t}
	case t > was.Accepted && t != was.SelfPromoted && (v.Running && v.Primary || pw.leftRecovery()):
		next.SelfPromoted = t
	}
	v.SelfPromoted = pw.replace(was, next).SelfPromoted == t
}

// leftRecovery relies on Postgres removing standby.signal before it writes to a new timeline.
// A rewind removes the file too.
func (pw *PromotionWatch) leftRecovery() bool {
	return !pw.data.RewindInterrupted() && !fileops.Exists(filepath.Join(pw.DataDir, "standby.signal"))
}

// Accept records that the cluster has given timeline t to the directory.
func (pw *PromotionWatch) Accept(inc cluster.Incarnation, t cluster.Timeline) {
	pw.mu.Lock()
	defer pw.mu.Unlock()
	pw.set(timelineNote{Incarnation: inc, Accepted: t})
}

// replace stores next unless the note has changed since it was was, and returns the current note.
func (pw *PromotionWatch) replace(was, next timelineNote) timelineNote {
	pw.mu.Lock()
	defer pw.mu.Unlock()
	if pw.note == was {
		pw.set(next)
	}
	return pw.note
}

// set saves a changed note in the background, since polls must not wait for the disk.
// The caller holds pw.mu.
func (pw *PromotionWatch) set(next timelineNote) {
	next.Format = timelineNoteFormat
	if next != pw.note && pw.Lifetime.Err() == nil {
		pw.note = next
		pw.Background.Go(pw.save)
	}
}

func (pw *PromotionWatch) save() {
	pw.saveMu.Lock()
	defer pw.saveMu.Unlock()
	pw.mu.Lock()
	b, err := json.Marshal(pw.note)
	pw.mu.Unlock()
	if err == nil {
		err = fileops.WritePrivate(pw.path(), b)
	}
	if err != nil {
		pw.Log.Warn("cannot save the last accepted timeline", "error", err)
	}
}
