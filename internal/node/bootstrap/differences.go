package bootstrap

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/node/description"
	"github.com/holdfast-db/holdfast/internal/node/latch"
	"github.com/holdfast-db/holdfast/internal/node/process"
	"github.com/holdfast-db/holdfast/internal/sys/atomicfile"
	"github.com/holdfast-db/holdfast/internal/sys/pulse"
)

// reportName is the file in the state directory that explains each difference. The alarm has only
// their keys, because its text is sent to chats.
const reportName = "restore-differences.txt"

func newDiffersAlarm(p *process.Process) *latch.Alarm {
	a := latch.New(alarm.RestoreDiffers, p.Config.State, p.Alarms, p.Log)
	a.Describe = func(keys string) string {
		return fmt.Sprintf("this cluster was created from an archive, and differs from the old one in %s. %s on this member has the next steps. %s",
			keys, filepath.Join(p.Config.State, reportName), a.HowToEnd())
	}
	return a
}

// reportDifferences raises an alarm that stays until it is acknowledged.
func (b *Bootstrapper) reportDifferences(all []description.Difference) {
	if len(all) == 0 {
		return
	}
	var keys []string
	var report strings.Builder
	for _, d := range all {
		b.proc.Log.Warn("the restored cluster differs from the old one", "key", d.Key, "difference", d.Text, "next_step", d.Next)
		fmt.Fprintln(&report, d)
		if !slices.Contains(keys, d.Key) {
			keys = append(keys, d.Key)
		}
	}
	if err := atomicfile.Write(filepath.Join(b.proc.Config.State, reportName), []byte(report.String()), 0o600); err != nil {
		b.proc.Log.Warn("cannot save the differences; this log has them", "error", err)
	}
	b.Differs.Raise(strings.Join(keys, ", "))
	go b.watchDiffersAlarm(b.proc.Ctx)
}

// watchDiffersAlarm raises the alarm of an earlier agent again, and returns once it has ended. The
// disk may hang, so nothing waits for it.
func (b *Bootstrapper) watchDiffersAlarm(ctx context.Context) {
	b.Differs.Sync()
	for b.proc.Alarms.Active()[alarm.RestoreDiffers] != "" && pulse.Sleep(ctx, time.Second) {
		b.Differs.Sync()
	}
}
