package backup

import (
	"maps"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/node/api"
)

func TestAlarmsBeforeTheFirstListing(t *testing.T) {
	now := time.Now()
	for name, c := range map[string]struct {
		term *term
		want alarmTexts
	}{
		"a standby":      {nil, nil},
		"a new archive":  {&term{began: now}, alarmTexts{alarm.ArchiveUnrestorable: api.BackupsNotListed}},
		"a cold start":   {&term{resumes: true, began: now}, nil},
		"a slow listing": {&term{resumes: true, began: now.Add(-2 * FirstUploadWait)}, alarmTexts{alarm.ArchiveFailing: api.BackupsNotListed}},
	} {
		texts := alarmTexts{alarm.ArchiveUnrestorable: api.BackupsNotListed}
		texts.excuseColdStart(c.term)
		if !maps.Equal(texts, c.want) {
			t.Errorf("%s: alarms %v, want %v", name, texts, c.want)
		}
	}
}
