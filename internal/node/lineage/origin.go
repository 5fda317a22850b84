package lineage

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/cluster/change"
	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/node/backup"
	"github.com/holdfast-db/holdfast/internal/node/instance/datadir"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/sys/statefile"
)

// OriginRecord is the from_archive that was configured when this node first got data.
type OriginRecord struct {
	Format int    `json:"format"`
	Origin string `json:"origin"`
}

func originFile(c *config.Node) *statefile.File[OriginRecord] {
	return &statefile.File[OriginRecord]{Path: filepath.Join(c.State, "origin.json"), Format: fileFormat}
}

// OriginOf describes from_archive and its target. It is empty if that is not set.
func OriginOf(c *config.Node) string {
	from := c.FromArchive
	if from.URL == "" {
		return ""
	}
	origin := strings.TrimRight(from.URL, "/")
	if to := cmp.Or(from.ToTime, from.ToLSN, from.ToName); to != "" {
		origin += " up to " + to
	} else if from.BeforeXID != 0 {
		origin += fmt.Sprintf(" before transaction %d", from.BeforeXID)
	}
	return origin
}

// CheckOrigin refuses a data directory that is not what from_archive asks for.
func CheckOrigin(ctx context.Context, c *config.Node) error {
	control, noData := wal.ReadControl(c.Postgres.Data)
	if OriginOf(c) == "" || noData != nil {
		return nil //nolint:nilerr // there is nothing to disagree with
	}
	stored, found, err := originFile(c).Load()
	if err != nil {
		return err
	}
	if !found && datadir.IsManaged(c.State) { // an earlier release kept no record
		if system := sourceSystemID(ctx, c.FromArchive); system == 0 || system == control.System {
			return nil
		}
	}
	return change.CheckOrigin(OriginOf(c), stored.Origin)
}

// sourceSystemID returns 0 if the archive cannot be read quickly.
func sourceSystemID(ctx context.Context, from config.FromArchive) uint64 {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	o, _, _ := backup.SourceOptions(from)
	a, err := archive.OpenURL(ctx, o)
	if err != nil {
		return 0
	}
	id, _ := a.ReadIdentity(ctx)
	return id.SystemID
}

// RecordOrigin stores the configured from_archive, unless an earlier record describes the existing
// data directory. CheckOrigin must have passed.
func RecordOrigin(c *config.Node) error {
	stored, found, _ := originFile(c).Load()
	_, err := os.Stat(filepath.Join(c.Postgres.Data, "PG_VERSION"))
	hasData := err == nil
	if found && (hasData || stored.Origin == OriginOf(c)) {
		return nil
	}
	err = originFile(c).Save(OriginRecord{fileFormat, OriginOf(c)})
	if err != nil && !hasData { // a full disk must not keep an existing member down
		return fmt.Errorf("record from_archive: %w", err)
	}
	return nil
}
