package sqlite

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/testutil/s3test"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

func TestStandbyRestartsInABucketOutage(t *testing.T) {
	testenv.SkipUnlessLong(t)
	f := onS3(t, s3test.Start).fleet("app.db")
	hosts := f.start(2)
	a, b := hosts[0], hosts[1]
	f.outage(0, func() {
		for _, end := range []func(){b.stop, b.kill} {
			f.commit()
			end()
			f.launch(b)
			f.commit()
		}
		f.commit()
		a.kill()
	})
	f.holds(f.primary(a), f.commits())
}

func TestFollowerRestartsInABucketOutage(t *testing.T) {
	testenv.SkipUnlessLong(t)
	a, b := onS3(t, s3test.Start).pair()
	a.disconnect()
	b.disconnect()
	b.stop()
	a.answers("/primary", http.StatusServiceUnavailable, "neither the bucket nor the standby")
	b.follow(b.writer())
	a.writes()
	a.answers("/primary", http.StatusOK, "")
	b.answers("/health", http.StatusServiceUnavailable, "no_role")
	a.writes()
	a.kill()
	b.reconnect()
	b.startsAsStandby()
	b.promote()
	b.hasAllOf(a)
}

func TestExecKeepsTheSignalsOfItsCaller(t *testing.T) {
	testenv.SkipUnlessLong(t)
	a := onDirectory(t).host()
	a.replicate(idleApplication).healthy()
	cmd := a.command(t.Context(), "exec", a.db, "--", "grep", "SigIgn", "/proc/self/status")
	cmd.Path, cmd.Args = "/bin/sh", append([]string{"sh", "-c", `trap '' HUP; exec "$@"`, "sh", cmd.Path}, cmd.Args[1:]...)
	out, err := cmd.CombinedOutput()
	a.check(err)
	var ignored uint64
	_, err = fmt.Sscanf(string(out), "SigIgn: %x", &ignored)
	a.check(err)
	if ignored&(1<<(syscall.SIGHUP-1)) == 0 || ignored&(1<<(syscall.SIGPIPE-1)) != 0 {
		t.Errorf("under nohup, the command has %s", out)
	}
	a.run(9, "", "exec", a.db, "--", "sh", "-c", `trap 'exit 9' USR1; kill -USR1 $PPID; while sleep 0.1; do :; done`)
}

func TestCloneOfAStandbyBecomesASpare(t *testing.T) {
	testenv.SkipUnlessLong(t)
	f := onS3(t, s3test.Start).fleet("app.db").idle()
	hosts := f.start(2)
	a, b, clone := hosts[0], hosts[1], f.add()
	f.copyFiles(filepath.Dir(b.db)+"/.", filepath.Dir(clone.db))
	a.wire.delay.Store(int64(50 * time.Millisecond)) // the clone then needs longer than --fence-after to be sure that it is one
	f.launch(clone).logged("a copy of another host's")
	f.ready()
	if f.standby() != b || strings.Contains(a.output(), givesUpLog) || strings.Contains(clone.output(), "claimed epoch") {
		t.Error("the clone has disturbed the standby")
	}
	a.kill()
	f.primary(a)
}

func TestStandbyFromADiskSnapshotDoesNotTakeOver(t *testing.T) {
	testenv.SkipUnlessLong(t)
	f := onS3(t, s3test.Start).fleet("app.db")
	hosts := f.start(2)
	a, b := hosts[0], hosts[1]
	log, snapshot := b.db+"-holdfast/commits", filepath.Join(t.TempDir(), "commits")
	f.copyFiles(log, snapshot)
	before := f.heartbeat().Link.Confirmed
	f.commitsMore(40)
	f.await("a heartbeat", func() bool { return f.heartbeat().Link.Confirmed > before+30 })
	a.isolate()
	b.isolate()
	a.kill()
	powerOn := f.powerCut(b)
	f.check(os.RemoveAll(log))
	f.copyFiles(snapshot, log)
	powerOn()
	b.logged("lacks commits that it has confirmed")
	if b.isPrimary() {
		t.Error("it has taken over")
	}
}
