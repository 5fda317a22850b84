package instance

import "sync"

// stagingArea is the directories beside the data directory in which its replacement is built.
type stagingArea struct {
	*env
	config *pgConfig
	data   *dataDirectory

	mu sync.Mutex // held during a clone or cleanup
}

// newStagingArea does no I/O.
func newStagingArea(en *env, config *pgConfig, data *dataDirectory) *stagingArea {
	return &stagingArea{env: en, config: config, data: data}
}

// hasLeftovers reports whether an interrupted clone has left a directory.
func (sa *stagingArea) hasLeftovers() bool { return exists(sa.newDir()) || exists(sa.oldDir()) }
