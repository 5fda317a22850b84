package copyschema

import (
	"reflect"
	"slices"
	"strings"
	"testing"
)

const listing = `;
; Selected TOC Entries:
;
2; 3079 100 EXTENSION - theirs 
3; 0 0 COMMENT - EXTENSION theirs 
;	depends on: 2
4; 0 0 ACL - SCHEMA public pg_database_owner
;	depends on: 90
5; 0 0 ACL pg_catalog FUNCTION pg_start_backup(text) postgres
;	depends on: 91
6; 2328 101 FOREIGN DATA WRAPPER - files app
7; 1259 102 TABLE public needs theirs app
;	depends on: 6 2
8; 0 0 ACL public TABLE needs theirs app
;	depends on: 7
9; 6104 103 PUBLICATION - holdfast_import_x app
10; 6106 104 PUBLICATION TABLE public holdfast_import_x needs theirs app
;	depends on: 7 9
11; 3466 105 EVENT TRIGGER - audit app
12; 0 0 COMMENT - EVENT TRIGGER audit app
;	depends on: 11
13; 1259 106 INDEX public part_idx app
14; 0 0 INDEX ATTACH public part_idx app
;	depends on: 13 7
15; 2606 107 FK CONSTRAINT public t to_partitions app
;	depends on: 7
16; 2606 108 FK CONSTRAINT public t plain app
17; 0 0 COMMENT public CONSTRAINT to_partitions ON t app
;	depends on: 15
`

func TestPlanRestore(t *testing.T) {
	entries, err := parseTOC(listing)
	got := planRestore(entries, exceptions{LeftOut: []object{{3079, 100}, {6104, 103}}, Adopted: []object{{2328, 101}, {3466, 105}}})
	want := restorePlan{before: []batch{{[]int{4}, false}, {[]int{6}, true}, {[]int{7, 8, 13}, false}}, indexes: batch{ids: []int{4, 6, 7, 8, 13}},
		attachments: batch{ids: []int{14}}, partitionKeys: batch{ids: []int{15}}, keys: batch{ids: []int{16, 17}},
		triggers: []batch{{[]int{11}, true}, {[]int{12}, false}}}
	if err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, %v", got, err)
	}
}

// An entry that is skipped unnoticed would be missing from the copy.
func FuzzParseTOC(f *testing.F) {
	f.Add(listing)
	f.Fuzz(func(t *testing.T, text string) {
		entries, err := parseTOC(text)
		lines := slices.DeleteFunc(strings.Split(text, "\n"), func(line string) bool { return line == "" || line[0] == ';' })
		if err == nil && len(entries) != len(lines) {
			t.Errorf("%d entries in %d lines", len(entries), len(lines))
		}
		planRestore(entries, exceptions{})
	})
}
