package history

import (
	"cmp"
	"errors"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/lab/place"
)

// damage is an object of the archive that the history has deleted or truncated.
type damage struct {
	key string
	// needed has the restore points that may need the object. It ends with the damage, or with an earlier
	// full backup that makes the object unnecessary.
	needed period
}

func (d damage) String() string { return d.key }

var (
	backupID    = regexp.MustCompile(`/(\d{8}T\d{6})I?/`)
	segmentName = regexp.MustCompile(`/[0-9A-F]{8}([0-9A-F]{16})\b`)
	namedObject = regexp.MustCompile(`(?m)(?:^  |archive object )(\S+) is (?:missing|corrupt)`)
)

// segmentOf returns the WAL segment that a key or file belongs to, without its timeline, or "".
func segmentOf(key string) string {
	match := segmentName.FindStringSubmatch("/" + path.Base(key))
	if match == nil {
		return ""
	}
	return match[1]
}

// backupStart returns when the backup that a key belongs to began, or the zero time.
func backupStart(key string) (began time.Time) {
	match := backupID.FindStringSubmatch(key)
	if match != nil {
		began, _ = time.Parse("20060102T150405", match[1])
	}
	return began
}

// subjectOf returns the backup or the segment that a key belongs to, or else the key.
func subjectOf(key string) string { return cmp.Or(backupID.FindString(key), segmentOf(key), key) }

// newDamage describes the loss of one of the archive's objects.
func newDamage(lost bucket.Object, all []bucket.Object) damage {
	d := damage{lost.Key, period{backupStart(lost.Key), time.Now()}}
	if strings.HasPrefix(lost.Key, "holdfast/settings/") { // a backup does not replace them
		return d
	}
	for _, o := range all {
		endsFullBackup := strings.HasPrefix(o.Key, "base/") && path.Base(o.Key) == "backup.info"
		ended := o.Modified.Add(time.Second) // a listing has whole seconds
		if endsFullBackup && backupStart(o.Key).After(lost.Modified) && ended.Before(d.needed.to) {
			d.needed.to = ended
		}
	}
	return d
}

// isUploadedAgain reports whether the primary always has the object, and so must repair it.
func (d damage) isUploadedAgain() bool {
	return strings.HasPrefix(d.key, "holdfast/tail/") || d.key == "holdfast/identity.json" || strings.Contains(d.key, ".history")
}

// affects reports whether a restore to p may read the object. The search for a name reads all later WAL.
func (d damage) affects(p restorePoint) bool {
	isLaterWAL := segmentOf(d.key) > p.lastSegment
	return d.needed.overlaps(p.period) && (!isLaterWAL || p.flag == toName)
}

// damages are those of one archive.
type damages []damage

// include reports whether the backup, segment or other object of a key is damaged.
func (all damages) include(key string) bool {
	return slices.ContainsFunc(all, func(d damage) bool { return subjectOf(d.key) == subjectOf(key) })
}

// explain reports whether a command has found damage, and only that which the history has done.
func (all damages) explain(err error) bool {
	if exitCode(err) != exitDamaged {
		return false
	}
	named := namedObject.FindAllStringSubmatch(err.Error(), -1)
	for _, match := range named {
		if !all.include(match[1]) {
			return false
		}
	}
	return len(named) > 0
}

// exitUnreachable is the exit code of a restore whose target lies outside the restorable ranges.
const exitUnreachable = 1

// excuseRefusal reports whether err is a refusal to restore to p for lack of a damaged object. Wrong data is never excused.
func (all damages) excuseRefusal(p restorePoint, err error) bool {
	needed := slices.ContainsFunc(all, func(d damage) bool { return d.affects(p) })
	outOfRange := exitCode(err) == exitUnreachable && strings.Contains(err.Error(), "Restorable: ")
	return needed && (outOfRange || all.explain(err))
}

func TestDamageExcusesOnlyWhatNeedsTheObject(t *testing.T) {
	at := func(minute int) time.Time { return time.Date(2020, 1, 1, 0, minute, 0, 0, time.UTC) }
	backup := bucket.Object{Key: "base/20200101T001000/data.tar.gz", Modified: at(11)}
	segment := bucket.Object{Key: "wals/0000000100000000/000000010000000000000005.gz", Modified: at(15)}
	all := []bucket.Object{backup, segment, {Key: "base/20200101T002000/backup.info", Modified: at(21)}}
	exit := func(code int, text string) error { return errors.Join(&place.ExitError{Code: code}, errors.New(text)) }
	missing := func(key string) error { return exit(exitDamaged, "archive object "+key+" is missing") }
	point := func(flag string, minute int, segment string) restorePoint {
		return restorePoint{flag: flag, period: period{at(minute), at(minute)}, lastSegment: "000000000000000" + segment}
	}
	for name, c := range map[string]struct {
		lost    bucket.Object
		point   restorePoint
		err     error
		excused bool
	}{
		"needs the backup":        {backup, point(toTime, 12, "4"), missing(backup.Key), true},
		"out of range":            {backup, point(toTime, 12, "4"), exit(exitUnreachable, "Restorable: later"), true},
		"before the backup":       {backup, point(toTime, 9, "3"), missing(backup.Key), false},
		"after the next backup":   {backup, point(toTime, 22, "7"), missing(backup.Key), false},
		"another object":          {backup, point(toTime, 12, "4"), missing(segment.Key), false},
		"no object":               {backup, point(toTime, 12, "4"), exit(exitDamaged, "recovery failed"), false},
		"wrong data":              {backup, point(toTime, 12, "4"), errBroken, false},
		"needs the segment":       {segment, point(toTime, 14, "5"), missing(segment.Key), true},
		"before the segment":      {segment, point(toTime, 12, "4"), missing(segment.Key), false},
		"name before the segment": {segment, point(toName, 12, "4"), missing(segment.Key), true},
	} {
		got := damages{newDamage(c.lost, all)}.excuseRefusal(c.point, c.err)
		if got != c.excused {
			t.Errorf("%s: got %t", name, got)
		}
	}
}
