package pgupgrade

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"
)

// originsMagic begins pg_logical/replorigin_checkpoint. Each entry has an origin's ID, padding and
// its remote LSN. A CRC-32C ends the file.
const (
	originsMagic    = 0x1257DADE
	originEntrySize = 16
)

// parseOrigins returns the remote LSN of each replication origin that has made progress.
func parseOrigins(file []byte) (map[uint16]uint64, error) {
	order, end := binary.NativeEndian, len(file)-4
	if end < 4 || (end-4)%originEntrySize != 0 || order.Uint32(file) != originsMagic ||
		order.Uint32(file[end:]) != crc32.Checksum(file[:end], crc32.MakeTable(crc32.Castagnoli)) {
		return nil, errors.New("the file is damaged, or has an unknown format")
	}
	positions := map[uint16]uint64{}
	for entry := range slices.Chunk(file[4:end], originEntrySize) {
		positions[order.Uint16(entry)] = order.Uint64(entry[8:])
	}
	return positions, nil
}

// carryOrigins creates the users' replication origins, which pg_upgrade drops. They advance until
// the old server stops, so their positions come from its last checkpoint and not from the facts.
func (j Job) carryOrigins(ctx context.Context, c *pgx.Conn) error {
	var positions map[uint16]uint64
	err := j.AsPostgres(func() error {
		file, err := os.ReadFile(filepath.Join(j.Old.Path, "pg_logical", "replorigin_checkpoint"))
		if err == nil {
			positions, err = parseOrigins(file)
		}
		return err
	})
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("read the positions of replication origins: %w", err)
	}
	for id := range positions {
		if _, known := j.Facts.origins[id]; !known && !j.Rehearsal {
			return errors.New("a replication origin was created after the check: run the command again")
		}
	}
	for _, id := range slices.Sorted(maps.Keys(j.Facts.origins)) {
		name := j.Facts.origins[id]
		if strings.HasPrefix(name, "pg_") { // a subscription's, which pg_upgrade keeps
			continue
		}
		_, err := c.Exec(ctx, "SELECT pg_replication_origin_create($1) WHERE pg_replication_origin_oid($1) IS NULL", name)
		if lsn := positions[id]; err == nil && lsn != 0 {
			_, err = c.Exec(ctx, "SELECT pg_replication_origin_advance($1, $2::text::pg_lsn)", name, fmt.Sprintf("%X/%X", lsn>>32, uint32(lsn)))
		}
		if err != nil {
			return fmt.Errorf("PostgreSQL %d cannot keep the replication origin %s (%w): stop its consumer, note its position and drop it, and create it again after the upgrade", j.New.Major, name, err)
		}
	}
	return nil
}
