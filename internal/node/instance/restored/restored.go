// Package restored describes the copy that a rollback restores beside the data directory. Package
// staging owns its files.
package restored

import (
	"context"
	"errors"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
)

// Format is the version of a stored Copy.
const Format = 1

// ErrNoSpace means that a copy does not fit beside the running server.
var ErrNoSpace = errors.New("not enough disk space")

// Copy describes a complete copy.
type Copy struct {
	Format      int                 `json:"format"`
	Incarnation cluster.Incarnation `json:"incarnation"`
	Made        time.Time           `json:"made"`
	Version     uint64              `json:"version"` // of the cluster state then

	Backup   string           `json:"backup"`
	Stop     cluster.LSN      `json:"stop_lsn"` // that was asked for; after a WAL switch, End is later
	End      cluster.Point    `json:"end"`
	History  []cluster.Branch `json:"history"`
	Limits   wal.Limits       `json:"limits"` // that a hot standby needs
	Warnings []string         `json:"warnings,omitempty"`
}

// Plan says how a copy is made.
type Plan struct {
	BackupBytes, WALBytes int64
	Tablespaces           map[uint32]string // the locations in the backup, by OID

	// Fill restores into dir. It sets Version, Backup, Stop, the last commit, Limits and Warnings.
	Fill func(ctx context.Context, dir, tablespacePrefix string, tablespaces map[string]string) (Copy, error)
}

// PodReserve returns what a restored copy must leave free on a file system of this size in a pod.
// A volume may be on the node's own disk, and by default the kubelet evicts pods below 15 % free.
func PodReserve(size int64) int64 { return size / 5 }
