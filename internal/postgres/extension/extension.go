// Package extension finds the extensions, dictionaries and preloaded libraries that a database uses
// and whose files its server's host lacks.
package extension

import (
	"context"
	"errors"
	"fmt"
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
	Dictionary     bool   // Name is that of a text search dictionary
}

func (l Lack) String() string {
	kind := "extension"
	if l.Dictionary {
		kind = "text search dictionary"
	}
	return fmt.Sprintf("%s %s in database %s (%s)", kind, pgx.Identifier{l.Name}.Sanitize(), pgx.Identifier{l.Database}.Sanitize(), l.What)
}

// use is an extension in one database.
type use struct {
	Name, Version string
	Libraries     []string
}

// The server's own files include plpgsql. Leaving it out saves a query in most databases.
const usesSQL = `SELECT extname::text, extversion, ARRAY(SELECT DISTINCT probin FROM pg_depend JOIN pg_proc p ON p.oid = objid
	WHERE (refclassid, refobjid, classid, deptype) = (e.tableoid, e.oid, p.tableoid, 'e') AND probin IS NOT NULL ORDER BY 1)
FROM pg_extension e WHERE extname <> 'plpgsql' ORDER BY 1`

const librariesSQL = `SELECT (SELECT setting FROM pg_config WHERE name = 'PKGLIBDIR'), current_setting('dynamic_library_path')`

const hostSQL = librariesSQL + `, (SELECT json_object_agg(name, default_version) FROM pg_available_extensions)`

// fileErrors are the SQLSTATEs of a control file that is unreadable or invalid. One hides all the others.
var fileErrors = []string{"42501", "42601", "22023", "58P01", "58030"}

// host is what the server can load.
type host struct {
	libdir, libraryPath string
	defaults            map[string]string // versions, by extension
}

// Check returns the extensions in the database of c, and what this host lacks. c is a superuser's connection
// to a server on this host. It works on a standby, and loads a library only if it cannot find one that it depends on.
func Check(ctx context.Context, c *pgx.Conn) (inUse []string, lacking []Lack, err error) {
	rows, _ := c.Query(ctx, usesSQL)
	uses, err := pgx.CollectRows(rows, pgx.RowToStructByPos[use])
	for _, u := range uses {
		inUse = append(inUse, u.Name)
	}
	if len(uses) > 0 {
		lacking, err = lackingExtensions(ctx, c, uses)
	}
	dictionaries, failed := lackingDictionaries(ctx, c)
	return inUse, append(lacking, dictionaries...), errors.Join(err, failed)
}

func lackingExtensions(ctx context.Context, c *pgx.Conn, uses []use) (all []Lack, err error) {
	var h host
	err = c.QueryRow(ctx, hostSQL).Scan(&h.libdir, &h.libraryPath, &h.defaults)
	if e, ok := errors.AsType[*pgconn.PgError](err); ok && slices.Contains(fileErrors, e.Code) {
		return []Lack{{Name: uses[0].Name, Database: c.Config().Database, What: "they cannot be checked: " + e.Message}}, nil
	} else if err != nil {
		return nil, err
	}
	for _, u := range uses {
		what, err := h.lacks(ctx, c, u)
		if err != nil {
			return all, err
		}
		if what != "" {
			all = append(all, Lack{Name: u.Name, Database: c.Config().Database, What: what})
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
		if fault := h.libraryFault(library); fault != "" {
			return "the library " + library + " is " + fault, nil
		}
		if why, err := h.loadFailure(ctx, c, library); why != "" || err != nil {
			return why, err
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
