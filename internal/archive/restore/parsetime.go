package restore

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/config"
)

var (
	relativeTime = regexp.MustCompile(`^(?:-(.+)|(.+) ago)$`)
	article      = regexp.MustCompile(`\ban? `) // "an hour"
	absoluteTime = regexp.MustCompile(`(?i)^(today|yesterday|\d{4}[-/]\d\d?[-/]\d\d?)?(?:(?:^|[ t_]| at )(\d\d?:\d\d)(:\d\d(?:[.,]\d+)?)?(?: ?([ap]m)\b)?)? ?([a-z+-].*)?$`)
	bareHour     = regexp.MustCompile(`(?i)((?:^| )\d\d?)( ?[ap]m\b)`)
	zoneOffset   = regexp.MustCompile(`^([+-])(\d\d?)(?::?([0-5]\d))?(?: [A-Z]{3,5})?$`)
)

// dateLayouts are what date(1) prints in the C and English locales, and with -R.
var dateLayouts = []string{time.UnixDate, "Mon Jan 2 3:04:05 PM MST 2006", "Mon 2 Jan 2006 3:04:05 PM MST", "Mon 2 Jan 15:04:05 MST 2006", time.RFC1123Z}

// ParseTime reads a time as people type it: "2026-03-01 14:30", RFC 3339, psql's
// output, "14:30", "yesterday 9:00 pm" or "10 minutes ago". A time without a zone
// is in now's. The result carries the zone that was used.
func ParseTime(text string, now time.Time) (time.Time, error) {
	text = strings.Join(strings.Fields(text), " ")
	invalid := fmt.Errorf(`invalid time %q: write it like "2026-03-01 14:30:00", "14:30 UTC" or "10 minutes ago"`, text)
	if m := relativeTime.FindStringSubmatch(strings.ToLower(text)); m != nil {
		if d, err := config.ParseDuration(article.ReplaceAllString(m[1]+m[2], "1")); err == nil {
			return now.Add(-d), nil
		}
		return time.Time{}, invalid
	}
	if strings.EqualFold(text, "now") {
		return now, nil
	}
	for _, layout := range dateLayouts {
		if t, err := time.Parse(layout, text); err == nil {
			text = t.Format(time.DateTime + " MST")
		}
	}
	m := absoluteTime.FindStringSubmatch(bareHour.ReplaceAllString(text, "${1}:00${2}"))
	// An offset needs a time of day: "2026-03-01-14:30" does not mean midnight at -14:30.
	if m == nil || m[1]+m[2] == "" || m[2] == "" && zoneOffset.MatchString(m[5]) {
		return time.Time{}, invalid
	}
	zone, err := parseZone(m[5], now)
	if err != nil {
		return time.Time{}, err
	}
	date, layout := strings.ReplaceAll(strings.ToLower(m[1]), "/", "-"), "2006-1-2 15:04:05"
	switch date {
	case "", "today":
		date = now.In(zone).Format(time.DateOnly)
	case "yesterday":
		date = now.In(zone).AddDate(0, 0, -1).Format(time.DateOnly)
	}
	if m[4] != "" {
		layout = "2006-1-2 3:04:05pm"
	}
	wall, err := time.Parse(layout, date+" "+cmp.Or(m[2], "00:00")+cmp.Or(m[3], ":00")+strings.ToLower(m[4]))
	if err != nil || wall.Year() < 1970 {
		return time.Time{}, invalid
	}
	return inZone(wall, zone)
}

// inZone refuses a wall-clock time that daylight saving skips or repeats.
func inZone(wall time.Time, zone *time.Location) (time.Time, error) {
	var matches []time.Time
	for _, days := range []int{-1, 1} {
		_, offset := wall.AddDate(0, 0, days).In(zone).Zone()
		t := wall.Add(-time.Duration(offset) * time.Second).In(zone)
		if _, actual := t.Zone(); actual == offset && !slices.ContainsFunc(matches, t.Equal) {
			matches = append(matches, t)
		}
	}
	if len(matches) != 1 {
		return time.Time{}, fmt.Errorf("%s is ambiguous because the clocks changed then: add an offset such as +01:00", wall.Format(time.DateTime))
	}
	return matches[0], nil
}

func parseZone(name string, now time.Time) (*time.Location, error) {
	switch strings.ToUpper(name) {
	case "":
		return now.Location(), nil
	case "Z", "UTC", "GMT":
		return time.UTC, nil
	}
	if m := zoneOffset.FindStringSubmatch(name); m != nil {
		if d, err := time.ParseDuration(m[1] + m[2] + "h" + cmp.Or(m[3], "0") + "m"); err == nil && d.Abs() <= 15*time.Hour {
			return time.FixedZone("", int(d.Seconds())), nil
		}
	}
	if zone, err := time.LoadLocation(name); err == nil && strings.Contains(name, "/") {
		return zone, nil
	}
	for months := range 12 { // this host's own meaning comes first
		if local, offset := now.AddDate(0, -months, 0).Zone(); strings.EqualFold(local, name) {
			return time.FixedZone(local, offset), nil
		}
	}
	abbreviation := strings.ToUpper(name)
	switch offsets := strings.Fields(zoneAbbreviations[abbreviation]); len(offsets) {
	case 0:
		return nil, fmt.Errorf("unknown time zone %q: use UTC, an offset such as +02:00, or a name such as Europe/Berlin", name)
	case 1:
		t, err := time.Parse("-07:00", offsets[0])
		_, offset := t.Zone()
		return time.FixedZone(abbreviation, offset), err
	default:
		return nil, fmt.Errorf("time zone %s is ambiguous: replace it with one of the offsets %s", name, strings.Join(offsets, ", "))
	}
}

// zoneAbbreviations has the offsets of the abbreviations in the IANA time zone database, which
// PostgreSQL and date(1) print. Manila's PST is left out, as it is in PostgreSQL's input.
var zoneAbbreviations = map[string]string{
	"WET": "+00:00", "WEST": "+01:00", "BST": "+01:00", "CET": "+01:00", "CEST": "+02:00", "MET": "+01:00", "MEST": "+02:00",
	"EET": "+02:00", "EEST": "+03:00", "MSK": "+03:00",
	"WAT": "+01:00", "CAT": "+02:00", "SAST": "+02:00", "EAT": "+03:00",
	"IDT": "+03:00", "PKT": "+05:00", "WIB": "+07:00", "WITA": "+08:00", "WIT": "+09:00", "HKT": "+08:00", "JST": "+09:00", "KST": "+09:00",
	"AWST": "+08:00", "ACST": "+09:30", "ACDT": "+10:30", "AEST": "+10:00", "AEDT": "+11:00", "CHST": "+10:00", "NZST": "+12:00", "NZDT": "+13:00",
	"NST": "-03:30", "NDT": "-02:30", "AST": "-04:00", "ADT": "-03:00", "EST": "-05:00", "EDT": "-04:00", "MST": "-07:00", "MDT": "-06:00",
	"PST": "-08:00", "PDT": "-07:00", "AKST": "-09:00", "AKDT": "-08:00", "HST": "-10:00", "HDT": "-09:00", "SST": "-11:00",
	"CST": "-06:00 -05:00 +08:00", "CDT": "-05:00 -04:00", "IST": "+01:00 +02:00 +05:30",
}
