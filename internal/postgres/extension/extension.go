// Package extension finds the extensions that a database uses and whose files its server's host lacks.
package extension

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
)

// Lack is an extension that would not work on this host.
type Lack struct {
	Name, Database string
	What           string // such as "the library $libdir/vector is missing"
}

func (l Lack) String() string {
	return fmt.Sprintf("extension %s in database %s (%s)", pgx.Identifier{l.Name}.Sanitize(), pgx.Identifier{l.Database}.Sanitize(), l.What)
}

// use is an extension in one database.
type use struct {
	Name, Version string
	Libraries     []string
}

// The server's own files include plpgsql. Leaving it out makes this the only query in most databases.
const usesSQL = `SELECT extname::text, extversion, ARRAY(SELECT DISTINCT probin FROM pg_depend JOIN pg_proc p ON p.oid = objid
	WHERE (refclassid, refobjid, classid, deptype) = (e.tableoid, e.oid, p.tableoid, 'e') AND probin IS NOT NULL ORDER BY 1)
FROM pg_extension e WHERE extname <> 'plpgsql' ORDER BY 1`

const hostSQL = `SELECT (SELECT setting FROM pg_config WHERE name = 'PKGLIBDIR'), current_setting('dynamic_library_path'),
	(SELECT json_object_agg(name, default_version) FROM pg_available_extensions)`

// fileErrors are the SQLSTATEs of a control file that is unreadable or invalid. One hides all the others.
var fileErrors = []string{"42501", "42601", "22023", "58P01", "58030"}

// host is what the server can load.
type host struct {
	libdir, libraryPath string
	defaults            map[string]string // versions, by extension
}

// Lacking checks the database of c, a superuser's connection to a server on this host. It works on
// a standby, and loads no library.
func Lacking(ctx context.Context, c *pgx.Conn) (all []Lack, err error) {
	rows, _ := c.Query(ctx, usesSQL)
	uses, err := pgx.CollectRows(rows, pgx.RowToStructByPos[use])
	if err != nil || len(uses) == 0 {
		return nil, err
	}
	var h host
	err = c.QueryRow(ctx, hostSQL).Scan(&h.libdir, &h.libraryPath, &h.defaults)
	if e, ok := errors.AsType[*pgconn.PgError](err); ok && slices.Contains(fileErrors, e.Code) {
		return []Lack{{uses[0].Name, c.Config().Database, "they cannot be checked: " + e.Message}}, nil
	} else if err != nil {
		return nil, err
	}
	for _, u := range uses {
		what, err := h.lacks(ctx, c, u)
		if err != nil {
			return all, err
		}
		if what != "" {
			all = append(all, Lack{u.Name, c.Config().Database, what})
		}
	}
	return all, nil
}

func (h host) lacks(ctx context.Context, c *pgx.Conn, u use) (string, error) {
	have, installed := h.defaults[u.Name]
	if !installed {
		return "it is not installed", nil
	}
	for _, library := range u.Libraries {
		if !h.hasLibrary(library) {
			return "the library " + library + " is missing", nil
		}
	}
	if !isOlder(have, u.Version) { // later files serve earlier versions
		return "", nil
	}
	var offered bool
	err := c.QueryRow(ctx, "SELECT EXISTS (SELECT FROM pg_available_extension_versions WHERE name = $1 AND version = $2)", u.Name, u.Version).Scan(&offered)
	if err != nil || offered {
		return "", err
	}
	return fmt.Sprintf("it uses version %s, and the files are those of %s", u.Version, have), nil
}

// hasLibrary searches as Postgres does. From version 18 on, $libdir/NAME also means the whole path.
func (h host) hasLibrary(name string) bool {
	places := []string{name}
	if bare := strings.TrimPrefix(name, "$libdir/"); !strings.Contains(bare, "/") {
		for _, dir := range filepath.SplitList(h.libraryPath) {
			places = append(places, dir+"/"+bare)
		}
	}
	return slices.ContainsFunc(places, func(path string) bool {
		if rest, ok := strings.CutPrefix(path, "$libdir"); ok {
			path = h.libdir + rest
		}
		return isFile(path) || isFile(path+".so")
	})
}

// isFile takes a file that only Postgres's user may look at as present.
func isFile(path string) bool {
	info, err := os.Stat(path)
	return err == nil && !info.IsDir() || errors.Is(err, fs.ErrPermission)
}

// isOlder compares versions such as 0.7.4 and 0.10. It is false for any that are not numbers.
func isOlder(a, b string) bool {
	x, y := numbers(a), numbers(b)
	return x != nil && y != nil && slices.Compare(x, y) < 0
}

func numbers(version string) (all []int) {
	for part := range strings.FieldsFuncSeq(version, func(r rune) bool { return r == '.' || r == '-' }) {
		n, err := strconv.Atoi(part)
		if err != nil {
			return nil
		}
		all = append(all, n)
	}
	return all
}
