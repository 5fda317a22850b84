package archive

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
)

const (
	settingsDir    = "holdfast/settings/"
	settingsFields = "%08X-%016d-%016X.json" // timeline, time, LSN
)

// ConfigFiles are PostgreSQL's configuration files, by their paths in the data directory.
type ConfigFiles map[string][]byte

// Settings is a stored copy of a primary's configuration files. They are not in the WAL, and a
// standby that takes a backup has its own.
type Settings struct {
	bucket.Object
	Timeline xlog.Timeline
	Time     time.Time
	LSN      xlog.LSN // the archive's end at that time
}

// PutSettings stores the files that a primary has now.
func (a *Archive) PutSettings(ctx context.Context, t xlog.Timeline, stored xlog.LSN, files ConfigFiles) (s Settings, err error) {
	s = Settings{Timeline: t, Time: time.Now(), LSN: stored}
	s.Key = settingsDir + fmt.Sprintf(settingsFields, uint32(t), toMicros(s.Time), uint64(stored)) + a.dataSuffix()
	data, err := encodeJSON(files)
	if err == nil && len(data) >= maxDocument {
		err = fmt.Errorf("the configuration files exceed %d MB", maxDocument*3/4>>20)
	}
	if err == nil {
		s.Size, err = a.putCompressed(ctx, s.Key, data)
	}
	return s, err
}

// HasSettings reports whether what PutSettings stored is still there.
func (a *Archive) HasSettings(ctx context.Context, s Settings) (bool, error) {
	objects, err := a.Bucket.List(ctx, s.Key, "")
	return len(objects) == 1 && objects[0].Size == s.Size, err
}

// ReadSettings returns the files of s, without the cluster's description.
func (a *Archive) ReadSettings(ctx context.Context, s Settings) (ConfigFiles, error) {
	files, err := getJSON[ConfigFiles](ctx, a, s.Key)
	delete(files, DescriptionFile)
	return files, err
}

// listSettings returns the stored settings, oldest first.
func (a *Archive) listSettings(ctx context.Context) (all []Settings, err error) {
	objects, err := a.Bucket.List(ctx, settingsDir, "")
	for _, o := range objects {
		if s, ok := parseSettings(o); ok {
			all = append(all, s)
		}
	}
	return all, err
}

func parseSettings(o bucket.Object) (Settings, bool) {
	s, micros := Settings{Object: o}, int64(0)
	name, _ := splitKey(o.Key)
	_, err := fmt.Sscanf(name, settingsFields, &s.Timeline, &micros, &s.LSN)
	s.Time = fromMicros(micros)
	return s, err == nil
}

// SettingsAt returns the newest settings for a restore of b up to stop. A time that is not zero
// excludes later ones, which the WAL of an idle server cannot tell apart.
func (c *Catalog) SettingsAt(b Backup, stop xlog.LSN, t time.Time) (Settings, bool) {
	h := c.WAL.History.Before(stop)
	for _, s := range slices.Backward(c.settings) {
		if s.Timeline >= b.EndTimeline && h.End(s.Timeline) != 0 && s.LSN <= stop && (t.IsZero() || !s.Time.After(t)) {
			return s, true
		}
	}
	return Settings{}, false
}

// obsoleteSettings returns those that neither a restore from keepFrom on nor a pinned backup uses.
func (c *Catalog) obsoleteSettings(keepFrom xlog.LSN, pinned []Backup) (objects []bucket.Object) {
	for i, s := range c.settings[:max(len(c.settings)-1, 0)] {
		next := c.settings[i+1]
		if next.LSN <= keepFrom && !slices.ContainsFunc(pinned, func(b Backup) bool { return s.LSN <= b.EndLSN && b.BeginLSN < next.LSN }) {
			objects = append(objects, s.Object)
		}
	}
	return objects
}
