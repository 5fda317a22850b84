package clustertest

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"time"
)

// FillForRebuild creates a table of about this size, which CheckRebuilt compares. Only the primary
// reads it, so its hint bits differ from the standbys' on every page.
func (c *Cluster) FillForRebuild(megabytes int) {
	c.t.Helper()
	c.Primary().Exec("postgres", "CREATE EXTENSION amcheck SCHEMA public", "CREATE TABLE public.bulk (n int PRIMARY KEY, v text)")
	for i := range megabytes {
		c.Primary().Exec("postgres", fmt.Sprintf("INSERT INTO public.bulk SELECT n, encode(sha512(n::text::bytea), 'base64') FROM generate_series(%d, %d) n", i*7000+1, (i+1)*7000),
			fmt.Sprintf("SELECT count(v) FROM public.bulk WHERE n > %d", i*7000))
	}
	end := c.Primary().Exec("postgres", "CHECKPOINT", "SELECT pg_current_wal_flush_lsn()")
	for _, n := range c.Standbys() {
		c.Eventually("the replay on "+n.Name, func() error {
			replayed, err := n.Query("postgres", "SELECT 1 WHERE pg_last_wal_replay_lsn() >= '"+end+"'")
			if err == nil && len(replayed) == 0 {
				err = errors.New("it is behind")
			}
			return err
		})
		n.Exec("postgres", "CHECKPOINT")
	}
}

// Incarnation identifies the data directory. It is empty if there is none.
func (n *Node) Incarnation() string {
	text, _ := os.ReadFile(filepath.Join(n.DataDir(), "holdfast.incarnation"))
	return string(text)
}

// AwaitRebuild waits until the node has installed a data directory other than this one.
func (n *Node) AwaitRebuild(former string) {
	n.c.t.Helper()
	n.c.Eventually("the rebuild of "+n.Name, func() error {
		if now := n.Incarnation(); now == "" || now == former {
			return errors.New("it has not ended")
		}
		return nil
	})
}

// KillAt kills the node as soon as a file matches the pattern, or it has replaced the former data directory.
func (n *Node) KillAt(pattern, former string) {
	n.c.t.Helper()
	for deadline := time.Now().Add(Timeout); ; time.Sleep(200 * time.Microsecond) {
		found, _ := filepath.Glob(pattern)
		if now := n.Incarnation(); len(found) > 0 || now != "" && now != former {
			break
		} else if time.Now().After(deadline) {
			n.c.t.Fatalf("%s did not appear", pattern)
		}
	}
	n.SignalAgent(syscall.SIGSTOP)
	n.Kill()
}

// CheckRebuilt promotes the node, compares the table of FillForRebuild, and runs pg_amcheck.
func (n *Node) CheckRebuilt() {
	n.c.t.Helper()
	const rows = "SELECT count(*) || ' ' || sum(hashtext(b::text)) FROM public.bulk b"
	n.c.AwaitHealthy()
	want := n.c.Primary().Exec("postgres", rows)
	n.c.Primary().MustRun("switchover", n.Name)
	n.c.AwaitHealthy()
	if got := n.Exec("postgres", rows); got != want {
		n.c.t.Errorf("%s has the rows %s, want %s", n.Name, got, want)
	}
	if out, err := exec.CommandContext(n.c.t.Context(), filepath.Join(n.c.BinDir, "pg_amcheck"), "--heapallindexed", n.SuperuserDSN("postgres")).CombinedOutput(); err != nil {
		n.c.t.Errorf("pg_amcheck on %s: %v: %s", n.Name, err, out)
	}
}
