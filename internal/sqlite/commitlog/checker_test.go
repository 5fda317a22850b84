package commitlog

import (
	"bytes"
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
)

const testPages = 4

func pageOf(value byte) []byte { return bytes.Repeat([]byte{value}, 512) }

// soundRecords returns a start at frame 1, and three commits of one frame. Commit N fills page N+1 with N.
func soundRecords() []Record {
	whole := Header{Sequence: 1, Kind: Pages, First: true, Last: true, Change: dbfile.Change{From: at(1), To: at(1), Pages: testPages}}
	records := []Record{{Header: whole}}
	for n := range byte(3) {
		last, frame := records[n].Change, dbfile.Frame{Number: uint32(n) + 2, Size: testPages, Page: pageOf(n + 1)}
		r := Record{Header: whole}
		r.Sequence = uint64(n) + 2
		r.Change = dbfile.Change{From: last.To, To: at(r.Sequence), Pages: testPages, Seed: last.Sum, Sum: last.Sum.Continue(frame, false)}
		r.AddFrame(frame)
		records = append(records, r)
	}
	return records
}

func requireDisagreement(t *testing.T, name string, err error, want string) {
	t.Helper()
	_, disagrees := errors.AsType[*Disagreement](err)
	if want == "" && err != nil || want != "" && (!disagrees || !strings.Contains(err.Error(), want)) {
		t.Errorf("%s: got %v, want %q", name, err, want)
	}
}

func TestCheckerVerifiesEachCommit(t *testing.T) {
	for name, c := range map[string]struct {
		change func([]Record) []Record
		want   string
	}{
		"sound":               {func(r []Record) []Record { return r }, ""},
		"a wrong byte":        {func(r []Record) []Record { r[2].Data[100]++; return r }, "fails SQLite's checksum"},
		"a wrong page number": {func(r []Record) []Record { r[2].Data[3]++; return r }, "fails SQLite's checksum"},
		"a missing frame":     {func(r []Record) []Record { r[2].Change.To.Frames++; return r }, "lacks frames"},
		"a missing commit":    {func(r []Record) []Record { return slices.Delete(r, 2, 3) }, "does not continue"},
		"a repeated commit":   {func(r []Record) []Record { return append(r, r[3]) }, "does not continue"},
		"a missing beginning": {func(r []Record) []Record { r[2].First = false; return r }, "continues no change"},
		"a commit after Undo": {func(r []Record) []Record { return append(r, Record{Header: Header{Kind: Undo}}, r[3]) }, ""},
		"a disputed log":      {func(r []Record) []Record { return append(r, *(&Disagreement{Reason: "why"}).Record(5)) }, "why"},
	} {
		var checker Checker
		var err error
		for records := c.change(soundRecords()); err == nil && len(records) > 0; records = records[1:] {
			err = checker.Add(&records[0])
		}
		requireDisagreement(t, name, err, c.want)
	}
}

// A primary that stops commits once more, where a failed commit would have ended, and sends that to no standby.
func TestCheckerTellsAFailedCommitFromTheNextOne(t *testing.T) {
	for name, c := range map[string]struct {
		contents []byte // of each page
		quiet    int
		want     string
	}{
		"the failed commit":              {[]byte{0, 1, 2, 3}, 0, "after a commit that has failed"},
		"another commit":                 {[]byte{0, 9, 2, 0}, quietPings, ""},
		"another commit that is overdue": {[]byte{0, 9, 2, 0}, quietPings + 1, "the commit log lacks"},
		"a smaller database":             {[]byte{0, 9}, 0, ""},
	} {
		var checker Checker
		first := replica.Position{Epoch: 1, TXID: 1}
		for _, r := range append(soundRecords(), Record{Header: Header{Sequence: 5, Kind: Undo}}, Record{Header: Header{Sequence: 6, Kind: Mark, Covered: 1, Uploaded: first}}) {
			check(t, checker.Add(&r))
		}
		check(t, checker.Compare(first, map[string]Upload{"": {At: at(1), Pages: testPages}}))
		sum := func(number uint32) (uint32, error) { return dbfile.PageSum(number, pageOf(c.contents[number-1])), nil }
		uploads := map[string]Upload{"": {At: at(4), Pages: uint32(len(c.contents)), Sum: sum}}
		err := checker.Compare(replica.Position{Epoch: 1, TXID: 2}, uploads)
		for range c.quiet {
			checker.Ping()
		}
		if err == nil {
			err = checker.Compare(replica.Position{Epoch: 1, TXID: 2}, uploads)
		}
		requireDisagreement(t, name, err, c.want)
	}
}

func TestCheckerComparesEachUpload(t *testing.T) {
	for name, c := range map[string]struct {
		frames   uint64
		contents []byte // of each page
		changed  []uint32
		quiet    int
		want     string
	}{
		"equal":                 {4, []byte{0, 1, 2, 3}, []uint32{2, 3, 4}, undoPings, ""},
		"behind the log":        {3, []byte{0, 1, 2, 0}, []uint32{2, 3}, 0, ""},
		"ahead for a moment":    {5, []byte{0, 9, 2, 3}, []uint32{2, 3, 4}, quietPings, ""},
		"ahead for good":        {5, []byte{0, 9, 2, 3}, []uint32{2, 3, 4}, quietPings + 1, "the commit log lacks"},
		"another page":          {4, []byte{0, 1, 9, 3}, []uint32{2, 3, 4}, undoPings, "differ in page 3"},
		"an Undo may follow":    {4, []byte{0, 1, 2, 9}, []uint32{2, 3, 4}, undoPings - 1, ""},
		"another size":          {4, []byte{0, 1, 2, 3, 0}, []uint32{2, 3, 4}, undoPings, "5 pages"},
		"a page that it misses": {3, []byte{0, 1, 2, 9}, []uint32{2, 3, 4}, 0, "a change to page 4"},
	} {
		var checker Checker
		first := replica.Position{Epoch: 1, TXID: 1}
		for _, r := range append(soundRecords(), Record{Header: Header{Sequence: 5, Kind: Mark, Covered: 1, Uploaded: first}}) {
			check(t, checker.Add(&r))
		}
		check(t, checker.Compare(first, map[string]Upload{"": {At: at(1), Pages: testPages}}))
		sum := func(number uint32) (uint32, error) { return dbfile.PageSum(number, pageOf(c.contents[number-1])), nil }
		uploads := map[string]Upload{"": {At: at(c.frames), Pages: uint32(len(c.contents)), Sum: sum, Since: at(1), Changed: c.changed}}
		err := checker.Compare(replica.Position{Epoch: 1, TXID: 2}, uploads)
		for range c.quiet {
			checker.Ping()
		}
		if err == nil {
			err = checker.Compare(replica.Position{Epoch: 1, TXID: 2}, uploads)
		}
		requireDisagreement(t, name, err, c.want)
	}
}
