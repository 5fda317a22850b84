package datadir

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
)

// ZeroedError names a page of zeros in a shared catalog.
type ZeroedError struct {
	File  string
	Block uint32
}

func (z ZeroedError) Error() string { return fmt.Sprintf("block %d of %s is zeroed", z.Block, z.File) }

// CheckSharedCatalogs refuses a zeroed page among the roles and databases. A new row would reuse it,
// and the WAL record for that would replace the standbys' good copies. Zeroed pages at the end of a
// file are left by a crash while it was extended.
func CheckSharedCatalogs(dataDir string) error {
	entries, err := os.ReadDir(filepath.Join(dataDir, "global"))
	if err != nil {
		return err
	}
	for _, e := range entries {
		if _, err := strconv.ParseUint(e.Name(), 10, 32); err != nil {
			continue
		}
		file, err := os.ReadFile(filepath.Join(dataDir, "global", e.Name()))
		if err != nil {
			return err
		}
		used := len(bytes.TrimRight(file, "\x00"))
		for at := 0; at+catalogPage <= len(file) && (at == 0 || at < used); at += catalogPage {
			if len(bytes.TrimRight(file[at:at+catalogPage], "\x00")) == 0 {
				return ZeroedError{"global/" + e.Name(), uint32(at / catalogPage)}
			}
		}
	}
	return nil
}

// catalogPage is Postgres's default block size.
const catalogPage = 8192
