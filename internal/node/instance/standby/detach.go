package standby

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/instance/peer"
	"github.com/holdfast-db/holdfast/internal/node/instance/postmaster"
	"github.com/holdfast-db/holdfast/internal/node/instance/proc"
	"github.com/holdfast-db/holdfast/internal/sys/atomicfile"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// UnlinkCredential removes the replication credential, so that no new walreceiver can
// authenticate.
func (fo *Follower) UnlinkCredential(context.Context) error {
	dir := filepath.Join(fo.RunDir, peer.CredentialDir)
	for _, name := range []string{peer.ClientKey, peer.ClientCert, peer.ServerRoot} {
		if err := os.Remove(filepath.Join(dir, name)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("remove replication credential: %w", err)
		}
	}
	if err := atomicfile.SyncDir(dir); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("remove replication credential: %w", err)
	}
	return nil
}

// StopReceivers terminates all walreceivers and waits for them to exit. The caller has cleared
// the upstream. It needs no SQL, since the server may refuse connections.
func (fo *Follower) StopReceivers(ctx context.Context) cluster.Done {
	// Receivers that start after this snapshot cannot authenticate.
	left := fo.postmaster.Receivers()
	for _, p := range left {
		if postmaster.ClassifyReceiver(p.Title) == postmaster.Receiver {
			_ = proc.Signal(p, syscall.SIGTERM) // before the reload, which would keep it busy first
		}
	}
	pm := fo.postmaster.Current()
	if pm != nil {
		fo.postmaster.ReloadReplay() // only the startup process requests new receivers
		fo.Background.Go(func() {    // not waited for: the server may not answer
			fo.unblockReplay(fo.Lifetime, pm.PID)
			if wait.Sleep(fo.Lifetime, deferredReloadDelay) {
				fo.postmaster.Reload()
			}
		})
	}
	began := time.Now()
	again := began.Add(sigtermInterval)
	for len(left) > 0 {
		now := time.Now()
		for _, p := range left {
			if !now.After(again) {
				break
			}
			switch postmaster.ClassifyReceiver(proc.Title(p.PID)) {
			case postmaster.Receiver:
				_ = proc.Signal(p, syscall.SIGTERM)
			case postmaster.Untitled: // a silent client can stay untitled for a minute
				if pm != nil && now.Sub(began) > titleWait && p.Start > pm.Start+startTicks {
					_ = proc.Signal(p, syscall.SIGTERM)
				}
			}
		}
		if now.After(again) {
			again = now.Add(sigtermInterval)
		}
		if now.Sub(began) > receiverExitTimeout {
			// A stopped standby can still take part in the election.
			fo.Log.Warn("walreceiver did not exit, stopping Postgres immediately", "pid", left[0].PID)
			if pm != nil {
				_ = proc.Signal(pm.Process, syscall.SIGQUIT)
			}
			began = now
		}
		if !wait.Sleep(ctx, time.Millisecond) {
			return cluster.Done{Why: context.Cause(ctx).Error()}
		}
		left = slices.DeleteFunc(left, func(p proc.Process) bool {
			return !p.Alive() || postmaster.ClassifyReceiver(proc.Title(p.PID)) == postmaster.NotReceiver
		})
	}
	return cluster.Done{OK: true}
}

// deferredReloadDelay postpones the server-wide reload, which would compete with the promotion
// for CPU.
const deferredReloadDelay = 300 * time.Millisecond

// sigtermInterval is the time between signals to a walreceiver.
const sigtermInterval = 50 * time.Millisecond

// receiverExitTimeout is how long a walreceiver may ignore SIGTERM.
const receiverExitTimeout = 5 * time.Second

// A child normally sets its title within titleWait. One that starts more than startTicks
// (1/100 s) after the postmaster cannot be the startup process, which must not be terminated.
const (
	titleWait  = 150 * time.Millisecond
	startTicks = 100
)

// unblockReplay resumes paused replay and terminates sessions that could block it. Readers
// stay if nothing is left to replay.
func (fo *Follower) unblockReplay(ctx context.Context, serverPID int) {
	if last, _ := fo.observed.Last(); last.Replayed >= last.End {
		return
	}
	for _, p := range proc.Children(fo.DataDir, serverPID) {
		if postmaster.IsClient(p) {
			_ = proc.Signal(p, syscall.SIGTERM)
		}
	}
	ctx, end := context.WithTimeout(ctx, time.Second)
	defer end()
	w := fo.sessions.Acquire(ctx)
	defer fo.sessions.Release(w)
	c, err := fo.sessions.EnsureConn(ctx, w)
	if err != nil {
		fo.Log.Info("cannot resume replay", "error", err)
		return
	}
	if _, err := c.Exec(ctx, "SELECT CASE WHEN pg_is_in_recovery() THEN pg_wal_replay_resume() END"); err != nil {
		fo.Log.Info("cannot resume replay", "error", err)
	}
}
