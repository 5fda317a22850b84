package patching

import (
	"testing"
	"time"
)

func at(t *testing.T, text string) time.Time {
	t.Helper()
	parsed, err := time.Parse("2006-01-02 15:04 -07", text)
	if err != nil {
		t.Fatal(err)
	}
	return parsed
}

func TestParseWindow(t *testing.T) {
	for text, want := range map[string]string{
		"": "02:00-04:00 UTC", "off": "off", " OFF ": "off", "23:30-1:00": "23:30-01:00 UTC", "00:00-23:59 UTC": "00:00-23:59 UTC",
		"on": "", "02:00": "", "02:00-02:00": "", "02:00-24:00": "", "2-4": "", "02:00-04:00 CET": "", "02:00-03:00-04:00": "",
	} {
		w, err := ParseWindow(text)
		if want == "" && (err == nil || !w.Off()) || want != "" && (err != nil || w.String() != want) {
			t.Errorf("%q: got %s, %v", text, w, err)
		}
	}
}

func TestOpeningAndDeadline(t *testing.T) {
	for _, c := range []struct{ window, now, opening, deadline string }{
		{"", "2027-02-11 01:59 +00", "", "2027-02-11 04:00 +00"},
		{"", "2027-02-11 02:00 +00", "2027-02-11 02:00-04:00 UTC", "2027-02-12 04:00 +00"},
		{"", "2027-02-11 04:00 +00", "", "2027-02-12 04:00 +00"},
		{"", "2027-02-10 21:30 -05", "2027-02-11 02:00-04:00 UTC", "2027-02-12 04:00 +00"},
		{"23:00-01:00", "2027-02-11 00:30 +00", "2027-02-10 23:00-01:00 UTC", "2027-02-12 01:00 +00"},
		{"off", "2027-02-11 00:00 +00", "", "2027-02-11 00:00 +00"},
	} {
		w, _ := ParseWindow(c.window)
		now := at(t, c.now)
		if opening, deadline := w.Opening(now), w.Deadline(now); opening != c.opening || !deadline.Equal(at(t, c.deadline)) {
			t.Errorf("%+v: got %q and %s", c, opening, deadline)
		}
	}
}
