package basebackup

import (
	"fmt"
	"maps"
	"path"
	"regexp"
	"slices"
	"strings"

	"github.com/holdfast-db/holdfast/internal/postgres"
)

// PostgreSQL reports success after it has skipped a symbolic link, or a tablespace whose
// directory is gone. This file finds out what a backup lacks.

// contentsSQL names each database and tablespace as noteEntry does. A datconnlimit of -2 marks a
// database that is being dropped.
const contentsSQL = `SELECT CASE dattablespace WHEN 1663 THEN 0 ELSE dattablespace END || '/' || oid, 'database ' || quote_ident(datname)
FROM pg_database WHERE datconnlimit <> -2
UNION ALL SELECT oid::text, 'tablespace ' || quote_ident(spcname) FROM pg_tablespace WHERE oid NOT IN (1663, 1664)`

// contents returns descriptions of what the catalog lists now.
func (s *session) contents() (map[string]string, error) {
	results, err := s.conn.Exec(s.ctx, contentsSQL).ReadAll()
	if err != nil {
		return nil, err
	}
	all := map[string]string{}
	for _, row := range results[0].Rows {
		all[string(row[0])] = string(row[1])
	}
	return all, nil
}

// noteEntry records a tar entry that shows a tablespace ("OID") or a database in one ("OID/OID").
func (j *job) noteEntry(tablespace uint32, name string) {
	oid := fmt.Sprint(tablespace)
	if rest, ok := strings.CutPrefix(path.Clean(name), "pg_tblspc/"); ok { // an in-place tablespace
		if oid, _, ok = strings.Cut(rest, "/"); !ok {
			return
		}
	}
	j.copied[oid] = true
	if path.Base(name) == "PG_VERSION" {
		j.copied[oid+"/"+path.Base(path.Dir(name))] = true
	}
}

var pathInMessage = regexp.MustCompile(`(\.?/.*?)\s*["»«”']\S*$`)

// quotedPath returns the path in the warning about a skipped file, or else the whole warning.
func quotedPath(warning string) string {
	if m := pathInMessage.FindStringSubmatch(warning); m != nil {
		return strings.TrimPrefix(m[1], "./")
	}
	return warning
}

// checkComplete fails a backup that lacks database files, and records other skipped files.
func (j *job) checkComplete() error {
	for _, name := range j.server.skipped {
		if path.IsAbs(name) || postgres.HoldsData(name) { // only a tablespace has absolute paths
			return fmt.Errorf("PostgreSQL does not copy %s, which is a symbolic link or a special file: move the files back into the data directory, or use a tablespace", name)
		}
	}
	j.backup.Skipped = j.server.skipped
	now, err := j.server.contents()
	for _, id := range slices.Sorted(maps.Keys(now)) {
		if j.server.expected[id] != "" && !j.copied[id] {
			return fmt.Errorf("the server sent no files of %s: check that its directory exists and is mounted", now[id])
		}
	}
	return err
}
