package backup

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/archive/ship"
	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/sys/timemath"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// verifications is what the scheduler and keepVerifying tell each other. term.mu guards it.
type verifications struct {
	candidate string         // the newest backup, or "" while a new one is needed
	takenBy   cluster.NodeID // which will take the next one too
	last      time.Time      // of the latest verdict
	running   string         // the backup that a prune must leave alone
}

// keepVerifying verifies the newest backup every archive.verify_every. It runs beside the
// scheduler, so that neither job holds up the other.
func (t *term) keepVerifying(ctx context.Context, a *archive.Archive, shipper *ship.Shipper) {
	var retry backoff
	for tick(ctx, nil) {
		possible := caughtUp(t.shipping()) && !t.awaitsStandby()
		v, due := t.nextVerification(possible && retry.ready())
		if !possible {
			due = time.Time{}
		}
		t.expect(alarm.BackupVerifyFailed, due, t.settings.policy.VerifyEvery)
		if v.running == "" {
			continue
		}
		_ = t.audit(ctx, a, shipper, true) // the verification reports what is still wrong
		err := t.verify(ctx, v)
		retry.record(err != nil)
		t.mu.Lock()
		t.verifications.running = ""
		if err == nil {
			t.verifications.last = time.Now()
		}
		t.mu.Unlock()
		t.stale.Store(true)
		wait.Signal(t.requests.wake)
	}
}

// nextVerification returns when one is due, or zero for never. With begin, it marks a due one as running.
func (t *term) nextVerification(begin bool) (v verifications, due time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.verifications.candidate != "" {
		due = timemath.Later(t.verifications.last.Add(t.settings.policy.VerifyEvery), t.began)
	}
	if begin && !due.IsZero() && !time.Now().Before(due) {
		t.verifications.running = t.verifications.candidate
	}
	return t.verifications, due
}

// verify returns an error if there is no verdict.
func (t *term) verify(ctx context.Context, v verifications) error {
	nodes := standbys(t.service.State())
	if i := slices.Index(nodes, v.takenBy); i >= 0 {
		nodes = append(slices.Delete(nodes, i, i+1), v.takenBy)
	}
	out, err := t.delegate(ctx, append(nodes, t.service.Self), Request{Op: OpVerify, Backup: v.running})
	if err != nil {
		t.report(alarm.BackupVerifyFailed, fmt.Errorf("the scheduled verification could not run: %w", err))
		return err
	}
	t.service.Log.Info("backup verification finished", "backup", out.Verification.Backup, "node", out.Node, "ok", out.Verification.OK)
	t.report(alarm.BackupVerifyFailed, verificationError(*out.Verification))
	return nil
}

// noteVerifications passes on what a listing shows. latest is the newest verdict in the archive,
// which a user may have recorded. lost says that the last verified backup is gone.
func (t *term) noteVerifications(candidate string, takenBy cluster.NodeID, latest archive.Verification, lost bool) {
	t.mu.Lock()
	v := &t.verifications
	isNew := latest.Time.After(v.last)
	if lost {
		v.last = time.Time{}
	}
	v.candidate, v.takenBy, v.last = candidate, takenBy, timemath.Later(v.last, latest.Time)
	t.mu.Unlock()
	if isNew {
		t.report(alarm.BackupVerifyFailed, verificationError(latest))
	}
}

func (t *term) beingVerified() string {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.verifications.running
}

func verificationError(v archive.Verification) error {
	switch {
	case v.OK:
		return nil
	case len(v.Damage) > 0:
		return fmt.Errorf("backup %s failed verification: %w; see `holdfast backup verify`", v.Backup, v.Damage[0])
	}
	return fmt.Errorf("backup %s failed verification although its objects are intact, so check the live database for the same fault: %s", v.Backup, v.Failure)
}
