package sqlite

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/testutil/s3test"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

const continued = "continuing in the next epoch"

// restores counts how often the running process has restored the first database. A directory's small files are restored in each epoch.
func (f *fleet) restores(h *host) (count int) {
	for line := range strings.Lines(h.output()) {
		if strings.Contains(line, "restoring") && (len(f.files) == 1 || strings.Contains(line, f.files[0])) {
			count++
		}
	}
	return count
}

// The former primary and the third host continue from their own files.
func TestDeployDownloadsLittle(t *testing.T) {
	testenv.SkipUnlessLong(t)
	megabytes := ballastMB()
	for layout, files := range map[string][]string{"file": fourFiles[:1], "directory": fourFiles[:2]} {
		t.Run(layout, func(t *testing.T) {
			f := onS3(t, s3test.Start).fleet(files...)
			hosts := f.startLarge(3, megabytes)
			time.Sleep(12 * time.Second) // in its first seconds, a primary reads its whole database back from the bucket
			f.replicated()
			old, inodes, restores := hosts[0], f.statFiles(), map[*host]int{}
			for _, h := range hosts[1:] {
				restores[h] = f.restores(h)
			}
			for _, h := range hosts {
				h.downloaded.Store(0)
			}

			began := time.Now()
			old.stop()
			f.launch(old)
			primary := f.primary(old)
			t.Logf("with %d MB, a new primary served after %s", megabytes, time.Since(began))
			for _, h := range hosts {
				h.answers("/health", 200, `"epoch":2`)
			}
			t.Log("every host was healthy in the new epoch after", time.Since(began))
			f.ready()
			t.Log("status, which waits for a heartbeat, had every standby ready after", time.Since(began))
			primary.logged(copied)
			f.replicated()

			limit := int64(megabytes)<<20/100 + 1<<20 // polls and the application's commits do not depend on the size
			for _, h := range f.primaryFirst()[1:] {
				got := h.downloaded.Load()
				t.Logf("%s downloaded %d kB (former primary: %t)", h.address, got>>10, h == old)
				if got > limit || f.restores(h) > restores[h] {
					t.Errorf("%s downloaded the database again", h.address)
				}
				h.keepsNothing().logged(continued)
			}
			f.requireSameFiles(inodes)
		})
	}
}

func TestStandbyContinuesThroughEpochsThatItMissed(t *testing.T) {
	testenv.SkipUnlessLong(t)
	f := onDirectory(t).fleet("app.db")
	hosts := f.startLarge(3, 2)
	a, b, c := hosts[0], hosts[1], hosts[2]
	f.replicated()
	c.stop()
	f.hosts = hosts[:2]
	f.handOver(b)
	b.logged(copied)
	f.ready()
	b.kill()
	f.primary(b)
	a.logged(copied)

	f.launch(c).receives(f.commit().value)
	c.healthy().keepsNothing().refusesWrites().logged(continued)
	if f.restores(c) > 0 {
		t.Error("the standby downloaded the database again")
	}
	var base struct{ Version, Epoch, TXID int }
	f.readJSON(filepath.Join(f.dir, replica.Dir(3), "base.json"), &base)
	if base.Version != 1 || base.Epoch != 2 || base.TXID == 0 {
		t.Errorf("the base of epoch 3 is %+v", base)
	}
}

func TestFormerPrimaryRejoinsWithoutItsRecordOfTheEnd(t *testing.T) {
	testenv.SkipUnlessLong(t)
	f := onDirectory(t).fleet("app.db")
	a := f.startLarge(2, 2)[0]
	safe, inodes := f.replicated(), f.statFiles()
	a.stop()
	path := filepath.Join(a.db+"-holdfast", "epoch-end.json")
	var end struct{ Version, Epoch, TXID, Revision int }
	f.readJSON(path, &end)
	if end.Version != 1 || end.Epoch != 1 || end.TXID == 0 || end.Revision == 0 {
		t.Errorf("the end of the epoch is %+v", end)
	}
	f.check(os.Remove(path))
	f.primary(a)
	f.launch(a)
	f.recovered(safe)
	a.refusesWrites()
	f.requireSameFiles(inodes)
}
