package pgconf

import (
	"encoding/json"
	"path/filepath"
	"slices"
	"sync"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/cluster/pgsettings"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgenv"
	"github.com/holdfast-db/holdfast/internal/sys/fileops"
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

func settingsCachePath(en *pgenv.Env) string {
	return filepath.Join(en.StateDir, "cluster-settings.json")
}

func (cs *clusterSettings) Load(en *pgenv.Env) {
	cache, _, err := (&statefile.File[settingsCache]{Path: settingsCachePath(en)}).Load()
	cs.current = cache.Settings
	if err != nil {
		en.Log.Warn("cannot read cached cluster-wide settings; waiting for the cluster state", "error", err)
	}
}

func (cs *clusterSettings) Get() (s cluster.Settings, unsaved bool) {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	return cs.current, cs.unsaved
}

func (cs *clusterSettings) Set(s cluster.Settings) (changed bool) {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	if changed = !pgsettings.Equal(cs.current, s); changed {
		cs.current, cs.unsaved = s, true
	}
	return changed
}

func (cs *clusterSettings) MarkSaved(s cluster.Settings) {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	cs.unsaved = !pgsettings.Equal(cs.current, s)
}

// CacheShared writes the cluster-wide settings to the state directory.
func (cf *Config) CacheShared(s cluster.Settings) error {
	b, err := json.Marshal(settingsCache{Format: 1, Settings: s})
	if err != nil {
		return err
	}
	return fileops.WritePrivate(settingsCachePath(cf.Env), b)
}

// With adds the cluster-wide settings and rules, which take precedence.
func (o Own) With(s cluster.Settings) Own {
	if s.Revision > 0 {
		o.Settings, o.HBA = pgsettings.Merge(o.Settings, s.Values), slices.Concat(s.HBA, o.HBA)
	}
	return o
}

// UserConfig returns node.yaml's configuration merged with the cluster-wide one.
func (cf *Config) UserConfig() Own {
	s, _ := cf.Shared.Get()
	return cf.NodeConfig().With(s)
}
