package node

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/node/process"
	"github.com/holdfast-db/holdfast/internal/sys/pulse"
)

// nodeFileInterval is how often the agent looks at node.yaml, and nodeFileRetry how often it checks
// an invalid one again, since the cause may lie with the host.
const (
	nodeFileInterval = 2 * time.Second
	nodeFileRetry    = 10 * time.Second
)

// watchNodeFile reports a node.yaml with which this node would not come back from a reboot. An edit
// counts whether or not it was reloaded.
func (r *reloader) watchNodeFile(ctx context.Context) {
	file := r.Config.File()
	if r.Options.Reread == nil || file == "" {
		return
	}
	var checked []byte
	var checkedAt time.Time
	var invalid string
	for pulse.Sleep(ctx, nodeFileInterval) {
		text, err := config.ReadFile(file)
		if err == nil && bytes.Equal(text, checked) && (invalid == "" || time.Since(checkedAt) < nodeFileRetry) {
			continue
		}
		var next *config.Node
		if err == nil {
			next, err = config.ParseNode(file, text)
		}
		// Only the keys that a reload leaves out need the checks of a start, which briefly take the port of a stopped Postgres.
		// In a pod, the chart sets those keys and the agent completes them.
		var atStart []string
		if err == nil && r.Options.Platform == nil {
			if atStart, _ = r.leftOut(next); len(atStart) > 0 {
				next, err = r.Options.Reread(ctx)
			}
		}
		if err == nil {
			err = r.trySettings(ctx, r.config(), next)
		}
		checked, checkedAt, invalid = text, time.Now(), ""
		if err != nil {
			invalid = fmt.Sprintf("%s would fail at the next start: %v", filepath.Base(file), err)
		}
		if r.inst != nil {
			r.inst.ReportNodeFile(invalid)
		} else {
			r.Alarms.Set(alarm.ConfigInvalid, invalid)
		}
		atStart = slices.DeleteFunc(atStart, func(key string) bool { return err != nil || key == "members" && !r.membersMatter(next) })
		r.pendingRestart.Store(&atStart)
		r.mu.Lock()
		r.pending.Store(err == nil && len(r.configLocked().Differs(r.reloaded(next))) > 0)
		r.mu.Unlock()
	}
}

// membersMatter reports whether a start would use the edited members. Once a member has joined or left, only a node's own entry counts.
func (r *reloader) membersMatter(next *config.Node) bool {
	now, _ := r.Config.Self()
	edited, _ := next.Self()
	return edited != now || r.Roster.Current().Version == 0
}

func (r *reloader) pendingEdits() (reload bool, restart []string) {
	if keys := r.pendingRestart.Load(); keys != nil {
		restart = *keys
	}
	return r.pending.Load(), restart
}

// trySettings says why Postgres would not start with the settings and rules of next, if they are new. An error
// that the settings in force cause as well is no reason to refuse them.
func (r *reloader) trySettings(ctx context.Context, now, next *config.Node) error {
	if r.inst == nil || sameSettings(now, next) {
		return nil
	}
	err := r.inst.TryNodeConfig(ctx, process.OwnSettings(next))
	if err == nil {
		return nil
	}
	if already := r.inst.TryNodeConfig(ctx, process.OwnSettings(now)); already != nil && already.Error() == err.Error() {
		return nil
	}
	return fmt.Errorf("postgres.settings or postgres.hba: %w", err)
}

func sameSettings(a, b *config.Node) bool {
	return maps.Equal(a.Postgres.Settings, b.Postgres.Settings) && slices.Equal(a.Postgres.HBA, b.Postgres.HBA)
}
