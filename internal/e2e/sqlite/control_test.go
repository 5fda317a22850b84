package sqlite

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/holdfast-db/holdfast/internal/testutil/s3test"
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
	c.check(os.RemoveAll(filepath.Dir(c.db)))
	c.check(os.Mkdir(filepath.Dir(c.db), 0o700))
	if out, err := c.litestreamCommand("restore", "-if-replica-exists").CombinedOutput(); err != nil {
		c.Logf("plain Litestream cannot restore: %v: %s", err, out)
	}
	c.replica++
	c.exec("PRAGMA journal_mode=WAL")
	if out, err := c.litestreamCommand("replicate", "-once").CombinedOutput(); err != nil {
		c.Fatalf("plain Litestream: %v: %s", err, out)
	}
	c.startLitestream()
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
