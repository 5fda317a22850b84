// Package restored describes the copy that a rollback restores beside the data directory. Package
// staging owns its files.
package restored

import (
	"context"
	"errors"

	"github.com/holdfast-db/holdfast/internal/node/api"
)

// Format is the version of a stored Copy.
const Format = 1

// ErrNoSpace means that a copy does not fit beside the running server.
var ErrNoSpace = errors.New("not enough disk space")

// Plan says how a copy is made.
type Plan struct {
	BackupBytes, WALBytes int64
	Tablespaces           map[uint32]string // the locations in the backup, by OID

	// Fill restores into dir. It sets Version, Backup, Stop, the last commit, Limits and Warnings.
	Fill func(ctx context.Context, dir, tablespacePrefix string, tablespaces map[string]string) (api.RestoredCopy, error)
}

// PodReserve returns what a restored copy must leave free on a file system of this size in a pod.
// A volume may be on the node's own disk, and by default the kubelet evicts pods below 15 % free.
func PodReserve(size int64) int64 { return size / 5 }
