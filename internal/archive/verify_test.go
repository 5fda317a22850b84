package archive_test

import (
	"cmp"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/archive/basebackup"
	"github.com/holdfast-db/holdfast/internal/archive/ship"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

func TestCorruptionInTheSource(t *testing.T) {
	testenv.SkipUnlessLong(t)
	p := newSite(t).initdb().startShipping(ship.Config{})
	// An index that is out of order has valid checksums.
	p.sql("INSERT INTO ledger (id) VALUES (-1), (1)", "UPDATE pg_index SET indoption = '1' WHERE indrelid = 'ledger'::regclass")
	if p.backup(p).Major() >= 14 {
		p.verify(3, "ledger_pkey")
	}

	f, err := os.OpenFile(filepath.Join(p.Data, p.sql("SELECT pg_relation_filepath('ledger')")), os.O_WRONLY, 0)
	check(t, err)
	_, err = f.WriteAt([]byte("rot"), 4000)
	check(t, cmp.Or(err, f.Close()))
	if _, err := p.tryBackup(basebackup.Options{}); err == nil || !strings.Contains(err.Error(), "checksum verification failed in file") {
		t.Errorf("backup of a corrupt page: %v", err)
	}
	equal(t, "backups", len(p.catalog().Backups), 1)
}
