package history

import (
	"time"

	"github.com/holdfast-db/holdfast/internal/infra/notify"
)

// checkQuiet is oracle 3. A warning is excused only if a fault may have caused it. A member looks for
// faults every notify.Interval, and gives their beginning in whole seconds.
func (h *history) checkQuiet() {
	for _, m := range h.inbox.all() {
		for _, e := range m.Events {
			seen := period{e.Since.Add(-notify.Interval), e.Since.Add(time.Second)}
			if e.Severity != notify.Info && e.State != notify.Resolved && !h.calendar.troubled(seen) {
				failf(quiet, "%s began at %s, without a fault: %s", e.Key, e.Since.Format(time.TimeOnly), m)
			}
		}
	}
	if failures := h.calendar.unexcusedErrors(); len(failures) > 0 {
		failf(quiet, "without a fault, the pooled client got %q", failures)
	}
}
