package dba

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

func (d *drill) mount(dir, options string) {
	d.t.Helper()
	d.must(os.MkdirAll(dir, 0o755))
	if err := unix.Mount("tmpfs", dir, "tmpfs", 0, "mode=0755,"+options); err != nil {
		d.t.Skip("cannot mount: ", err)
	}
	d.t.Cleanup(func() { _ = unix.Unmount(dir, unix.MNT_DETACH) })
}

// expectTakeover fills a disk of the primary with files of one size, and requires a failover. The
// old primary must rejoin once the files are gone.
func (d *drill) expectTakeover(disk string, fileSize int, alarm string) {
	d.t.Helper()
	old := d.Primary()
	dir := filepath.Join(old.Dir(), disk, "filler")
	d.must(os.Mkdir(dir, 0o755))
	for i, data := 0, make([]byte, fileSize); os.WriteFile(filepath.Join(dir, strconv.Itoa(i)), data, 0o644) == nil; {
		i++
	}
	d.awaitAlarm(old, "data-directory", alarm)
	d.Await("a takeover", func(s api.Status) bool { return s.Open && s.Primary != old.Name })
	d.load.AwaitWrites()
	d.must(os.RemoveAll(dir))
	d.awaitReady()
}

// The current WAL segment is preallocated, so the write probe keeps succeeding.
func TestFullDataDisk(t *testing.T) {
	testenv.SkipUnlessLong(t)
	d := startDrill(t, func(d *drill) {
		for _, n := range d.Nodes {
			d.mount(filepath.Join(n.Dir(), "disk"), "size=500m,nr_inodes=5000")
			n.EditConfig(strings.NewReplacer(n.DataDir(), filepath.Join(n.Dir(), "disk", "pg")).Replace)
		}
	})
	d.expectTakeover("disk", 4<<20, "MB free")
	d.expectTakeover("disk", 0, "inodes free")
	d.load.Verify()
}

func TestTablespaceFaults(t *testing.T) {
	testenv.SkipUnlessLong(t)
	d := startDrill(t)
	// The nodes share a host, so each one's tablespace is moved to a location of its own.
	oid := d.Primary().Exec("postgres", "SET allow_in_place_tablespaces = on", "CREATE TABLESPACE extra LOCATION ''",
		"SELECT oid FROM pg_tablespace WHERE spcname = 'extra'")
	for _, n := range d.Nodes {
		d.awaitValue(n, "SELECT count(*) FROM pg_tablespace", "3")
		link, target := filepath.Join(n.DataDir(), "pg_tblspc", oid), filepath.Join(n.Dir(), "disk", "extra")
		d.mount(filepath.Dir(target), "size=16m")
		d.must(exec.CommandContext(t.Context(), "mv", link, target).Run())
		d.must(os.Symlink(target, link))
	}
	target := filepath.Join(d.Standbys()[0].Dir(), "disk", "extra")
	d.must(os.Rename(target, target+".away"))
	d.awaitNotReady("tablespace directory " + target)
	d.must(os.Rename(target+".away", target))
	d.awaitReady()
	d.expectTakeover("disk", 1<<20, "extra has 0 MB free")

	// A new tablespace's directory is missing when a standby replays its creation.
	primary, standby := d.Primary(), d.Standbys()[0]
	standby.MustRun("fence", standby.Name)
	location := filepath.Join(d.Dir, "late")
	d.must(exec.CommandContext(t.Context(), "cp", "-a", filepath.Join(primary.DataDir(), "pg_twophase"), location).Run()) // empty, with the right owner
	primary.Exec("postgres", fmt.Sprintf("CREATE TABLESPACE late LOCATION '%s'", location))
	d.awaitValue(d.Standbys()[1], "SELECT count(*) FROM pg_tablespace", "4")
	d.must(os.Rename(location, location+".away"))
	standby.MustRun("unfence", standby.Name)
	d.awaitAlarm(standby, "start-failed", `directory "`+location+`" does not exist`)
	d.must(os.Rename(location+".away", location))
	d.awaitAlarm(standby, "start-failed", "")
	d.awaitReady()
	d.load.Verify()
}
