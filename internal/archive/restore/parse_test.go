package restore

import (
	"strings"
	"testing"
	"time"
)

// times maps input to UTC, or to "" for an error, at 15:00 on 1 July 2026 in Berlin.
var times = map[string]string{
	"2026-03-01 14:30": "2026-03-01 13:30:00", "2026-03-01T14:30:05Z": "2026-03-01 14:30:05",
	"2026-03-01 14:30:05.123456+02": "2026-03-01 12:30:05.123456", " 2026/3/1  9:30 -0530": "2026-03-01 15:00:00",
	"2026-03-01 14:30:05.120 +00:00": "2026-03-01 14:30:05.12", "2026-03-01 14:30:00 +0000 UTC": "2026-03-01 14:30:00",
	"2026-03-01": "2026-02-28 23:00:00", "2026-03-01 14:30 CET": "2026-03-01 13:30:00",
	"14:30": "2026-07-01 12:30:00", "12:30 utc": "2026-07-01 12:30:00", "8:00 America/New_York": "2026-07-01 12:00:00",
	"Yesterday at 9:00 PM": "2026-06-30 19:00:00", "Wed Jul  1 10:00:00 UTC 2026": "2026-07-01 10:00:00",
	"10 minutes ago": "2026-07-01 12:50:00", "1h30m ago": "2026-07-01 11:30:00", "an hour ago": "2026-07-01 12:00:00", "-2d": "2026-06-29 13:00:00",
	"": "", "soon": "", "01/03/2026": "", "2026-02-30": "", "25:00": "", "14:30 IST": "", "5 ago": "", "1 month ago": "", "0001-01-01 UTC": "",
	"now": "2026-07-01 13:00:00", "2pm": "2026-07-01 12:00:00", "yesterday 9 PM UTC": "2026-06-30 21:00:00", "2026-03-01-14:30": "",
	"Wed Jul  1 02:00:00 PM CEST 2026": "2026-07-01 12:00:00", "Wed, 01 Jul 2026 14:00:00 +0530": "2026-07-01 08:30:00",
	"2026-03-29 02:30": "", "2025-10-26 02:30": "",
	"2026-03-01 14:30:05.123 EST": "2026-03-01 19:30:05.123", "2026-03-01 14:30:05 PST": "2026-03-01 22:30:05", "14:30 acst": "2026-07-01 05:00:00",
	"Sun Mar  1 02:00:00 PM PST 2026": "2026-03-01 22:00:00", "2026-03-01 14:30 CST": "", "2026-03-01 14:30 XYZ": "",
}

func TestParseTime(t *testing.T) {
	berlin, err := time.LoadLocation("Europe/Berlin")
	if err != nil {
		t.Skip(err)
	}
	for text, want := range times {
		got, err := ParseTime(text, time.Date(2026, 7, 1, 15, 0, 0, 0, berlin))
		if (err != nil) != (want == "") || err == nil && got.UTC().Format(time.DateTime+".999999") != want {
			t.Errorf("%q: got %s, %v; want %q", text, got.UTC(), err, want)
		}
	}
}

// A time from a server's log means the same instant on a host in UTC, or is refused.
func TestParseTimeFromLogs(t *testing.T) {
	for name, ambiguous := range map[string]bool{
		"Europe/Berlin": false, "Europe/London": false, "Europe/Lisbon": false, "Europe/Athens": false, "Europe/Moscow": false,
		"America/New_York": false, "America/Denver": false, "America/Los_Angeles": false, "America/Anchorage": false, "America/Halifax": false,
		"America/St_Johns": false, "America/Sao_Paulo": false, "Pacific/Honolulu": false, "Pacific/Auckland": false, "Australia/Sydney": false,
		"Australia/Adelaide": false, "Australia/Perth": false, "Asia/Tokyo": false, "Asia/Seoul": false, "Asia/Jakarta": false, "Asia/Kathmandu": false,
		"Africa/Johannesburg": false, "Africa/Lagos": false, "Africa/Nairobi": false, "America/Chicago": true, "Asia/Shanghai": true, "Asia/Kolkata": true,
	} {
		zone, err := time.LoadLocation(name)
		if err != nil {
			t.Skip(err)
		}
		for _, month := range []time.Month{time.January, time.July} {
			want := time.Date(2026, month, 15, 14, 30, 5, 0, zone)
			text := want.Format("2006-01-02 15:04:05.000 MST")
			if got, err := ParseTime(text, want.UTC()); (err != nil) != ambiguous || err == nil && !got.Equal(want) {
				t.Errorf("%q from %s: got %s, %v", text, name, got, err)
			}
		}
	}
}

func FuzzParseTime(f *testing.F) {
	for text := range times {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		if got, err := ParseTime(text, time.Unix(1.8e9, 0)); err == nil && got.IsZero() {
			t.Errorf("%q would restore the latest commit", text)
		}
	})
}

func FuzzSetting(f *testing.F) {
	f.Add("it's \\' # x\narchive_mode = on")
	f.Fuzz(func(t *testing.T, value string) {
		line := " Name = '" + confEscaper.Replace(value) + "'"
		if name, _ := parseSetting(line); name != "name" || confLine.FindString(line) != line || strings.Contains(line, "\n") {
			t.Errorf("%q is not one setting", line)
		}
	})
}
