package history

import (
	"bytes"
	"compress/gzip"
	"io"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/measure/diagnose"
	"github.com/holdfast-db/holdfast/internal/testutil/released"
)

func TestReleasedFields(t *testing.T) {
	var s released.Schema
	s.Add("header", reflect.TypeFor[header]())
	s.Add("request", reflect.TypeFor[Request]())
	s.Add("period", reflect.TypeFor[Period]())
	kinds := released.Values("event.kind", Failover, Switchover, Backup, Alarm, Crash)
	released.Keeps(t, "fields/history.txt", slices.Concat(s.Fields, kinds, released.Values("path", Path)))
}

// The reader stops quietly at a line that it cannot decode, so the test counts the lines.
func TestReleasedFilesAreReadWhole(t *testing.T) {
	released.EachWith(t, "history", func(t *testing.T, r released.Release) {
		files, err := os.ReadDir(r.Copy(t, "history"))
		check(t, err)
		for _, f := range files {
			stored := r.Read(t, "history/"+f.Name())
			zip, err := gzip.NewReader(bytes.NewReader(stored))
			check(t, err)
			text, err := io.ReadAll(zip)
			check(t, err)
			lines := slices.Collect(bytes.Lines(text))
			released.Decode[header](t, lines[0])
			for _, line := range lines[1:] {
				released.Decode[Period](t, line)
			}
			count, err := readPeriods(bytes.NewReader(stored), func(Period) {})
			if err != nil || count != len(lines)-1 {
				t.Errorf("%s: read %d of %d periods, %v", f.Name(), count, len(lines)-1, err)
			}
		}
	})
}

// The member took over in a switchover, and then three calls of a statement waited for a lock.
// The days' summaries tell that, and so do the hours' summaries and the windows.
func TestReleasedHistory(t *testing.T) {
	released.EachWith(t, "history", func(t *testing.T, r released.Release) {
		st := &Store{Dir: r.Copy(t, "history")}
		for _, level := range []string{"????-??-??" + summarySuffix, "*T??" + summarySuffix, "*" + detailSuffix} {
			files, err := filepath.Glob(filepath.Join(st.Dir, level))
			if err != nil || len(files) == 0 {
				t.Fatalf("no file matches %s: %v", level, err)
			}
			p, err := st.Read(Request{Span{epoch, time.Date(2100, 1, 1, 0, 0, 0, 0, time.UTC)}})
			check(t, err)
			hasIncident := slices.ContainsFunc(p.Incidents, func(i Incident) bool { return i.Cause == diagnose.CauseRowLocks && i.Statement() != "" })
			hasEvent := slices.ContainsFunc(p.Events, func(e Event) bool { return e.Kind == Switchover })
			hasStatement := slices.ContainsFunc(p.Statements, func(s Statement) bool { return strings.HasPrefix(s.Text, "SELECT note") && s.Calls == 3 })
			if !hasIncident || !hasEvent || !hasStatement || len(p.Points) == 0 {
				t.Errorf("%s reads as %+v", level, p)
			}
			for _, file := range files {
				check(t, os.Remove(file))
			}
		}
	})
}
