package archive

import (
	"bytes"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/archive/archiveapi"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
)

// Info is what barman's backup.info says about a finished base backup.
type Info struct {
	SystemID    uint64                  `json:"system_id,string"`
	Version     int                     `json:"postgres_version"` // server_version_num
	SegmentSize uint64                  `json:"wal_segment_bytes"`
	Timeline    xlog.Timeline           `json:"timeline"`
	EndTimeline xlog.Timeline           `json:"end_timeline"` // differs if a standby followed a failover meanwhile
	BeginLSN    xlog.LSN                `json:"begin_lsn"`
	EndLSN      xlog.LSN                `json:"end_lsn"`
	BeginTime   time.Time               `json:"begin_time"`
	EndTime     time.Time               `json:"end_time"`
	Size        int64                   `json:"database_bytes,omitempty"`
	Tablespaces []archiveapi.Tablespace `json:"tablespaces,omitempty"`
	Label       string                  `json:"-"` // the backup_label file
	// FromWAL means that an increment took the changed pages from the WAL, and did not read the others.
	FromWAL bool `json:"changes_from_wal,omitempty"`
}

// Major is the PostgreSQL major version.
func (i Info) Major() int { return i.Version / 10000 }

// On reports whether the backup was taken on h, and so can be recovered along it.
func (i Info) On(h xlog.History) bool {
	return i.BeginLSN < h.End(i.Timeline) && i.EndLSN <= h.End(i.EndTimeline)
}

const infoTime = "2006-01-02 15:04:05.999999-07:00"

// format writes only keys that barman 3.4 knows: it rejects a file with any other. It reads no increments.
func (i Info) format(server string) []byte {
	var b bytes.Buffer
	size := xlog.LSN(i.SegmentSize)
	fmt.Fprintf(&b, "backup_label=%+q\n", i.Label)
	const point = "%[1]s_offset=%[2]d\n%[1]s_time=%[3]s\n%[1]s_wal=%[4]s\n%[1]s_xlog=%[5]s\n"
	fmt.Fprintf(&b, point, "begin", i.BeginLSN%size, i.BeginTime.UTC().Format(infoTime), wal.SegmentAt(i.Timeline, i.BeginLSN, size).Name(), i.BeginLSN)
	fmt.Fprintf(&b, point, "end", i.EndLSN%size, i.EndTime.UTC().Format(infoTime), wal.SegmentAt(i.EndTimeline, i.EndLSN-1, size).Name(), i.EndLSN)
	fmt.Fprintf(&b, "server_name=%s\nsize=%d\nstatus=DONE\nsystemid=%d\n", server, i.Size, i.SystemID)
	var tuples []string
	for _, t := range i.Tablespaces {
		tuples = append(tuples, fmt.Sprintf("(%+q, %d, %+q)", t.Name, t.OID, t.Location))
	}
	if len(tuples) > 0 {
		fmt.Fprintf(&b, "tablespaces=[%s]\n", strings.Join(tuples, ", "))
	}
	fmt.Fprintf(&b, "timeline=%d\nversion=%d\nxlog_segment_size=%d\n", i.Timeline, i.Version, i.SegmentSize)
	if i.FromWAL {
		b.WriteString("changes=wal\n")
	}
	return b.Bytes()
}

// errUnfinished marks a backup that is running or failed.
var errUnfinished = errors.New("the backup is not finished")

const pythonString = `u?('(?:\\.|[^'\\])*'|"(?:\\.|[^"\\])*")`

var tablespaceTuple = regexp.MustCompile(`\(` + pythonString + `, (\d+)L?, ` + pythonString + `\)`)

func parseInfo(file []byte) (Info, error) {
	fields := map[string]string{"xlog_segment_size": "16777216", "size": "0", "systemid": "0"}
	for line := range strings.Lines(string(file)) {
		key, value, _ := strings.Cut(line, "=")
		if value = strings.TrimSpace(value); value != "None" {
			fields[strings.TrimSpace(key)] = value
		}
	}
	if slices.Contains([]string{"EMPTY", "STARTED", "FAILED", "SYNCING"}, fields["status"]) {
		return Info{}, errUnfinished
	}
	var invalid error
	check := func(key string, ok bool) {
		if !ok && invalid == nil {
			invalid = fmt.Errorf("invalid %s %q", key, fields[key])
		}
	}
	number := func(key string, bits int) uint64 {
		n, err := strconv.ParseUint(fields[key], 10, bits)
		check(key, err == nil)
		return n
	}
	i := Info{
		SystemID: number("systemid", 64), Version: int(number("version", 31)), SegmentSize: number("xlog_segment_size", 32),
		Size: int64(number("size", 63)), Label: unquotePython(fields["backup_label"]), FromWAL: fields["changes"] == "wal",
	}
	point := func(name string) (time.Time, xlog.LSN, xlog.Timeline) {
		t, err := time.Parse(infoTime, fields[name+"_time"])
		check(name+"_time", err == nil)
		l, err := wal.ParseLSN(fields[name+"_xlog"])
		check(name+"_xlog", err == nil)
		s, ok := wal.ParseSegment(fields[name+"_wal"], i.SegmentSize)
		check(name+"_wal", ok)
		return t.UTC(), l, s.Timeline
	}
	i.BeginTime, i.BeginLSN, i.Timeline = point("begin")
	i.EndTime, i.EndLSN, i.EndTimeline = point("end")
	check("end_xlog", i.EndLSN >= i.BeginLSN)
	for _, m := range tablespaceTuple.FindAllStringSubmatch(fields["tablespaces"], -1) {
		oid, err := strconv.ParseUint(m[2], 10, 32)
		check("tablespaces", err == nil && oid != 0)
		i.Tablespaces = append(i.Tablespaces, archiveapi.Tablespace{Name: unquotePython(m[1]), OID: uint32(oid), Location: unquotePython(m[3])})
	}
	return i, invalid
}

// unquotePython reads what Python's repr writes for a string, and "" for anything else.
func unquotePython(literal string) string {
	if literal = strings.TrimPrefix(literal, "u"); len(literal) < 2 {
		return ""
	}
	var b strings.Builder
	for rest := literal[1 : len(literal)-1]; rest != ""; {
		r, _, next, err := strconv.UnquoteChar(rest, literal[0])
		if err != nil {
			return ""
		}
		b.WriteRune(r)
		rest = next
	}
	return b.String()
}
