package extension

import (
	"slices"
	"testing"
	"testing/fstest"
)

func TestPackages(t *testing.T) {
	root := fstest.MapFS{}
	for name, file := range map[string]string{
		"17": "pg_trgm.control", "17-pgvector": "vector.control", "17-postgis-3": "x", "17-postgis-3-scripts": "postgis--3.5.sql",
		"17-wal2json:amd64": "x", "17-dbgsym": "x", "17-jit": "x", "16-cron": "pg_cron.control",
	} {
		root["var/lib/dpkg/info/postgresql-"+name+".list"] = &fstest.MapFile{Data: []byte("/usr/share/postgresql/extension/" + file + "\n")}
	}
	root["var/lib/dpkg/info/postgresql-17-removed.list"] = &fstest.MapFile{Data: []byte("/etc/removed\n")}
	names, unpackaged := Packages(root, 17, []string{"pg_cron", "pg_trgm", "postgis", "vector"})
	if !slices.Equal(names, []string{"pgvector", "postgis-3", "wal2json"}) || !slices.Equal(unpackaged, []string{"pg_cron"}) {
		t.Errorf("packages %q, unpackaged %q", names, unpackaged)
	}
}
