package pagecheck

import (
	"log/slog"
	"reflect"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/testutil/released"
)

func TestReleasedFields(t *testing.T) {
	var s released.Schema
	s.Add(stateName, reflect.TypeFor[savedState]())
	s.Add("request", reflect.TypeFor[Request]())
	s.Add("response", reflect.TypeFor[Response]())
	problems := released.Values("problem", api.PageChecksum, api.PageHeader, api.PageUnreadable, api.PageTruncated, api.PageMissing, api.PageZeroed, api.PageFuture, api.PageOutdated, api.PageOutvoted, api.PageDisputed, api.PageCatalog)
	released.Keeps(t, "fields/page-check.txt", append(s.Fields, problems...))
}

// releasedService loads a state directory that TestRecordPageCheck in e2e/backup left.
func releasedService(t *testing.T, r released.Release, dir string) *Service {
	log := slog.New(slog.DiscardHandler)
	return New(Options{Self: "a", StateDir: r.Copy(t, dir), Alarms: alarm.NewBoard(log), Log: log}, config.PageCheckPolicy{})
}

// The primary has found that its table public.t ends after three blocks.
func TestReleasedFindings(t *testing.T) {
	const dir = "page-check/damaged"
	released.EachWith(t, dir, func(t *testing.T, r released.Release) {
		released.Decode[savedState](t, r.Read(t, dir+"/"+stateName))
		s := releasedService(t, r, dir)
		st := s.Status()
		if len(st.Damage) != 1 || st.Checks == 0 || st.Last.Bytes == 0 || st.Doubt.From.IsZero() {
			t.Fatalf("status %+v", st)
		}
		if f := st.Damage[0]; f.Relation != "table public.t in database app" || f.Block != 3 || f.PrimaryTimeline == 0 || strings.HasSuffix(f.String(), " ") {
			t.Errorf("finding %+v", f)
		}
		if p := s.Pages(); p.Of == 0 || p.Case == 0 || p.Damage == "" {
			t.Errorf("the decision core gets %+v", p)
		}
		if s.Alarms.Active()["pages-damaged"] == "" {
			t.Errorf("alarms %q", s.Alarms.Active())
		}
	})
}

func TestReleasedRowsLostAlarm(t *testing.T) {
	const dir = "page-check/overwritten"
	released.EachWith(t, dir, func(t *testing.T, r released.Release) {
		want := strings.TrimSpace(string(r.Read(t, dir+"/rows-lost")))
		if got := releasedService(t, r, dir).Alarms.Active()["rows-lost"]; want == "" || !strings.Contains(got, want) {
			t.Errorf("the alarm is %q, want it to have %q", got, want)
		}
	})
}
