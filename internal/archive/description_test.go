package archive

import (
	"errors"
	"testing"

	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
)

func TestDescriptionIsThatOfTheLatestPrimary(t *testing.T) {
	var o Options
	o.URL = "file://" + t.TempDir()
	a, err := Open(t.Context(), o, "shop")
	if err != nil {
		t.Fatal(err)
	}
	put := func(timeline xlog.Timeline, files ConfigFiles) Settings {
		s, err := a.PutSettings(t.Context(), timeline, 1, files)
		if err != nil {
			t.Fatal(err)
		}
		return s
	}
	latest := put(2, ConfigFiles{"postgresql.conf": nil, DescriptionFile: []byte("new")})
	put(1, ConfigFiles{DescriptionFile: []byte("of a deposed primary")})
	if got, _, err := a.ReadDescription(t.Context()); string(got) != "new" || err != nil {
		t.Errorf("read %q, %v", got, err)
	}
	if files, err := a.ReadSettings(t.Context(), latest); len(files) != 1 || err != nil {
		t.Errorf("a restore would write %q, %v", files, err)
	}
	put(3, ConfigFiles{"postgresql.conf": nil})
	if _, _, err := a.ReadDescription(t.Context()); !errors.Is(err, ErrNoDescription) {
		t.Errorf("after a primary of an earlier version: %v", err)
	}
}
