package instance

import (
	"encoding/json"
	"path/filepath"
	"slices"
	"sync"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/pgsettings"
	"github.com/holdfast-db/holdfast/internal/sys/statefile"
)

// clusterSettings is this node's copy of the cluster-wide settings. It is cached on disk,
// because a restarted agent reloads Postgres before it has read the cluster state.
type clusterSettings struct {
	mu      sync.Mutex
	current cluster.Settings
	unsaved bool // the cache or the configuration files may be behind
}

type settingsCache struct {
	Format   int              `json:"format"`
	Settings cluster.Settings `json:"settings"`
}

func settingsCachePath(en *env) string {
	return filepath.Join(en.cfg.StateDir, "cluster-settings.json")
}

func (cs *clusterSettings) load(en *env) {
	cache, _, err := (&statefile.File[settingsCache]{Path: settingsCachePath(en)}).Load()
	if cs.current = cache.Settings; err != nil {
		en.log.Warn("cannot read cached cluster-wide settings; waiting for the cluster state", "error", err)
	}
}

func (cs *clusterSettings) get() (s cluster.Settings, unsaved bool) {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	return cs.current, cs.unsaved
}

func (cs *clusterSettings) set(s cluster.Settings) (changed bool) {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	if changed = !pgsettings.Equal(cs.current, s); changed {
		cs.current, cs.unsaved = s, true
	}
	return changed
}

func (cs *clusterSettings) markSaved(s cluster.Settings) {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	cs.unsaved = !pgsettings.Equal(cs.current, s)
}

// cacheShared writes the cluster-wide settings to the state directory.
func (cf *pgConfig) cacheShared(s cluster.Settings) error {
	b, err := json.Marshal(settingsCache{Format: 1, Settings: s})
	if err != nil {
		return err
	}
	return writePrivate(settingsCachePath(cf.env), b)
}

// with adds the cluster-wide settings and rules, which take precedence.
func (o Own) with(s cluster.Settings) Own {
	if s.Revision > 0 {
		o.Settings, o.HBA = pgsettings.Merge(o.Settings, s.Values), slices.Concat(s.HBA, o.HBA)
	}
	return o
}

// userConfig returns node.yaml's configuration merged with the cluster-wide one.
func (cf *pgConfig) userConfig() Own {
	s, _ := cf.shared.get()
	return cf.nodeConfig().with(s)
}
