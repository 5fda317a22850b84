package sqlite

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/superfly/ltx"

	"github.com/holdfast-db/holdfast/internal/testutil/s3test"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// control is one host with plain Litestream. It repeats each commit of the application and of `exec`
// to the first database, and meets what happens to the primary.
type control struct {
	*host
	history *history
	replica int // a restore begins a new one

	mu       sync.Mutex // while it repeats commits
	repeated map[string]bool
	since    time.Time // it has seen every earlier commit
}

// withControl starts the control of a history on S3.
func (y *history) withControl() *history {
	c := &control{host: y.host(), history: y, repeated: map[string]bool{}}
	c.db = filepath.Join(y.TempDir(), "storage", "app.db")
	c.recover()
	var repeating sync.WaitGroup
	repeating.Go(func() {
		for ; y.Context().Err() == nil; time.Sleep(2 * writerPause) {
			c.repeat()
		}
	})
	y.Cleanup(repeating.Wait)
	y.control = c
	return y
}

// repeat leaves out a commit that fails, which plain Litestream then has not kept.
func (c *control) repeat() {
	c.mu.Lock()
	defer c.mu.Unlock()
	since := c.since
	c.since = time.Now().Add(-2 * time.Second) // a writer takes the time before it appends to the ledger
	var rows []string
	for _, a := range c.history.attemptsSince(since) {
		if a.gated() && a.acknowledged() && a.File == c.history.files[0] && !c.repeated[a.Value] {
			c.repeated[a.Value], rows = true, append(rows, "('"+a.Value+"')")
		}
	}
	if len(rows) == 0 {
		return
	}
	db := c.open("rwc")
	defer func() { _ = db.Close() }()
	_, _ = db.ExecContext(c.Context(), schema+"INSERT INTO t (value) VALUES "+strings.Join(rows, ", "))
}

func (c *control) litestreamCommand(args ...string) *exec.Cmd {
	url := fmt.Sprintf("s3://%s/control-%d?forcePathStyle=true&region=%s&endpoint=%s", s3test.Bucket, c.replica, s3test.Region, c.endpoint)
	if args[0] == "restore" {
		args = append(args, "-o", c.db)
	} else {
		args = append(args, c.db)
	}
	cmd := exec.CommandContext(c.Context(), c.litestream, append(args, url)...)
	cmd.Env, cmd.SysProcAttr = c.env, &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	return cmd
}

func (c *control) startLitestream() {
	cmd := c.litestreamCommand("replicate")
	c.check(cmd.Start())
	exited := make(chan struct{})
	go func() { _ = cmd.Wait(); close(exited) }()
	c.cmd, c.exited = cmd, exited
	c.Cleanup(func() { <-exited })
}

func (c *control) killLitestream() {
	if c.cmd != nil {
		_ = c.cmd.Process.Kill()
		<-c.exited
	}
}

// recover restores the database from the replica, as a user does after its destruction.
func (c *control) recover() {
	c.Helper()
	c.mu.Lock()
	defer c.mu.Unlock()
	c.killLitestream()
	c.restoreLastSound()
	c.replica++
	c.exec("PRAGMA journal_mode=WAL")
	if out, err := c.litestreamCommand("replicate", "-once").CombinedOutput(); err != nil {
		c.Fatalf("plain Litestream: %v: %s", err, out)
	}
	c.startLitestream()
}

// restoreLastSound goes back one upload at a time while the result is corrupt.
// After a deletion of the journals, plain Litestream uploads the next WAL as if it continued the deleted one.
func (c *control) restoreLastSound() {
	c.Helper()
	for txid := c.restore(); txid > 1; txid-- {
		verdict := c.firstValue("PRAGMA integrity_check(1)")
		if verdict == "ok" {
			return
		}
		c.Logf("plain Litestream's replica is corrupt at transaction %s: %s", txid, verdict)
		c.restore("-txid", (txid - 1).String())
	}
}

// restore replaces the database, and returns the restored transaction. That is 0 if there is none.
func (c *control) restore(flags ...string) ltx.TXID {
	c.Helper()
	c.check(os.RemoveAll(filepath.Dir(c.db)))
	c.check(os.Mkdir(filepath.Dir(c.db), 0o700))
	out, err := c.litestreamCommand(append([]string{"restore", "-if-replica-exists", "-json"}, flags...)...).CombinedOutput()
	if err != nil {
		c.Logf("plain Litestream cannot restore: %v: %s", err, out)
	}
	match := regexp.MustCompile(`"txid": "(\w+)"`).FindSubmatch(out)
	if match == nil {
		return 0
	}
	txid, err := ltx.ParseTXID(string(match[1]))
	c.check(err)
	return txid
}

// suffer has an event of the primary happen to the control. It is spared those that a single host does not have, and a full disk.
func (c *control) suffer(event string) (undo func()) {
	c.repeat()
	switch {
	case eventFates[event] == destroyed:
		c.mu.Lock()
		defer c.mu.Unlock()
		events[event](c.history.fleet, c.host)
		return c.recover
	case event == "power cut":
		c.killLitestream()
		return c.startLitestream
	case event == "partition", event == "bucket cut":
		c.silenceBucket()
		return c.reconnect
	}
	return nothing
}

// requireNoBetter fails if the control has one of the commits that holdfast was excused for.
func (c *control) requireNoBetter(excused map[attempt]fate) {
	c.Helper()
	c.repeat()
	c.mu.Lock()
	defer c.mu.Unlock()
	kept := setOf(c.rows())
	var lost []loss
	for a := range excused {
		if a.gated() && a.File == c.history.files[0] && kept[a.Value] {
			lost = append(lost, loss{attempt: a})
		}
	}
	if len(lost) > 0 {
		c.Fatalf("plain Litestream kept %d commits that are lost. The first are:\n%+v", len(lost), lost[:min(len(lost), 5)])
	}
	c.Logf("plain Litestream has %d of %d commits", len(kept), len(c.repeated))
}

// The control must keep what it had before the deletion, or the comparison with it proves nothing.
func TestControlRecoversFromASecondWAL(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s := onS3(t, s3test.Start)
	c := &control{host: s.host()}
	c.db = filepath.Join(t.TempDir(), "storage", "app.db")
	c.recover()
	c.exec("CREATE TABLE own AS SELECT 1 x; " + createOther)
	awaitUpload := func() { time.Sleep(3 * time.Second) }
	awaitUpload()
	c.recover()
	awaitUpload()
	c.exec(growOwn).insert("a")
	awaitUpload()
	c.startSecondWAL(growOther)
	awaitUpload()
	c.recover()
	c.isIntact()
	c.has("a ")
}
