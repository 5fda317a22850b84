package api

import (
	"strings"
	"testing"
)

func TestArchiveWarnings(t *testing.T) {
	for _, c := range []struct {
		st         ArchiveStatus
		zone, want string
	}{
		{ArchiveStatus{}, "", "no archive"},
		{ArchiveStatus{Command: true}, "", ""},
		{ArchiveStatus{URL: "u"}, "", ""},
		{ArchiveStatus{URL: "u", Location: "FSN1"}, "fsn1-dc14", "same location"},
		{ArchiveStatus{URL: "u", Location: "eu-west-1"}, "eu-west-1a", "same location"},
		{ArchiveStatus{URL: "u", Location: "dc1"}, "dc12", ""},
		{ArchiveStatus{URL: "u", Location: "fsn1", CopyURL: "v", CopyLocation: "hel1"}, "fsn1", ""},
		{ArchiveStatus{URL: "u", Location: "fsn1", CopyURL: "v", CopyLocation: "fsn1"}, "fsn1", "same location"},
	} {
		got := strings.Join(archiveWarnings(c.st, []archiveMember{{"a", c.zone, &c.st}, {"down", "", nil}}), "\n")
		if !strings.Contains(got, c.want) || (got == "") != (c.want == "") {
			t.Errorf("%+v: got %q", c, got)
		}
	}
	if got := archiveWarnings(ArchiveStatus{URL: "u"}, []archiveMember{{Name: "b", Status: &ArchiveStatus{}}}); len(got) != 1 || !strings.Contains(got[0], "differs on b") {
		t.Errorf("a member without the archive: %q", got)
	}
}

func TestOtherRetentionIsAWarning(t *testing.T) {
	usual, longer, forever := ArchiveStatus{URL: "u", KeepForSeconds: 1}, ArchiveStatus{URL: "u", KeepForSeconds: 2}, ArchiveStatus{URL: "u"}
	for i, primary := range []ArchiveStatus{usual, longer, forever} {
		for j, standby := range []ArchiveStatus{usual, longer, forever} {
			if got := archiveWarnings(primary, []archiveMember{{Name: "b", Status: &standby}}); (got == nil) != (i == j) {
				t.Errorf("%+v and %+v: warnings %q", primary, standby, got)
			}
		}
	}
}
