package settings

import (
	"slices"
	"testing"
)

func TestSettingStatements(t *testing.T) {
	got := Statements("X", []string{`search_path="$user", a, "b, ""c'"`, `search_path=""`, "a.b=x, 'y'=z"})
	want := []string{`X SET "search_path" = '$user', 'a', 'b, "c'''`, `X SET "search_path" = ''`, `X SET "a.b" = 'x, ''y''=z'`}
	if !slices.Equal(got, want) {
		t.Errorf("got %q", got)
	}
}

func TestChangedDefaults(t *testing.T) {
	got := ChangedDefaults(map[string]string{"TimeZone": "Etc/UTC", "lc_time": "en_US.UTF-8", "lc_numeric": "C.UTF-8", "DateStyle": "ISO, DMY"},
		map[string]string{"TimeZone": "GMT", "lc_time": "en_US.utf8", "lc_numeric": "C", "DateStyle": "ISO, MDY"})
	if !slices.Equal(got, []string{"DateStyle=ISO, DMY"}) {
		t.Errorf("got %q", got)
	}
}
