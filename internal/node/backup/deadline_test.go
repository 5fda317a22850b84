package backup

import (
	"context"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/holdfast-db/holdfast/internal/archive/archiveapi"
	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/node/api"
)

func TestOverdue(t *testing.T) {
	const day = 24 * time.Hour
	now := time.Date(2026, 3, 1, 0, 0, 0, 0, time.UTC)
	for name, c := range map[string]struct {
		d    deadline
		want string
	}{
		"no schedule":         {deadline{}, ""},
		"due tomorrow":        {deadline{due: now.Add(day), period: day}, ""},
		"just due":            {deadline{due: now.Add(-maxStall), moved: now.Add(-day), period: day}, ""},
		"large and moving":    {deadline{due: now.Add(-20 * time.Hour), moved: now, period: time.Hour}, ""},
		"never began":         {deadline{due: now.Add(-time.Hour), moved: now.Add(-day), period: day}, "no progress for 1h"},
		"stands still":        {deadline{due: now.Add(-time.Hour), moved: now.Add(-30 * time.Minute), period: day}, "no progress for 30m"},
		"moves, but for ever": {deadline{due: now.Add(-8 * day), moved: now, period: 7 * day}, "has not finished"},
	} {
		if got := c.d.overdue(now); !strings.Contains(got, c.want) || (got == "") != (c.want == "") {
			t.Errorf("%s: %q", name, got)
		}
	}
}

// A member runs a verification of three hours. Its call returns only then, whatever happens to its context.
func TestAJobEndsOnlyWhenItStandsStill(t *testing.T) {
	for name, c := range map[string]struct {
		job  func(elapsed time.Duration) api.BackupJob
		want time.Duration
	}{
		"reports progress": {func(d time.Duration) api.BackupJob {
			return api.BackupJob{Progress: archiveapi.Progress{Done: int64(d / time.Minute)}}
		}, 3 * time.Hour},
		"its programs read": {func(d time.Duration) api.BackupJob { return api.BackupJob{ProgramsMB: int64(d / time.Minute)} }, 3 * time.Hour},
		"stops after a time": {func(d time.Duration) api.BackupJob {
			return api.BackupJob{ProgramsMB: int64(min(d, time.Hour) / time.Minute)}
		}, time.Hour + maxStall},
	} {
		dir := t.TempDir()
		synctest.Test(t, func(t *testing.T) {
			began := time.Now()
			send := func(_ context.Context, _ cluster.NodeID, req Request) (Response, error) {
				if req.Op == OpVerify {
					time.Sleep(3 * time.Hour)
				}
				job := c.job(time.Since(began))
				job.Op = OpVerify
				return Response{Status: api.ArchiveStatus{Job: &api.BackupJob{Op: OpBackup, ProgramsMB: int64(time.Since(began))}, Verifying: &job}}, nil
			}
			s := New(Options{StateDir: dir, Send: send, Log: slog.New(slog.DiscardHandler)}, config.Archive{VerifyEvery: "7d"})
			_, err := newTerm(t.Context(), s, s.settings, cluster.ClusterState{}).runOn(t.Context(), "b", Request{Op: OpVerify})
			if took := time.Since(began).Round(time.Minute); took != c.want || (err == nil) != (took == 3*time.Hour) {
				t.Errorf("%s: ended after %s with %v", name, took, err)
			}
			time.Sleep(3 * time.Hour)
		})
	}
}
