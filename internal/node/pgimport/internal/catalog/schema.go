package catalog

import (
	"context"
	_ "embed"
	"fmt"
	"regexp"
	"slices"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/pgsql"
)

//go:embed schema.sql
var schemaSQL string

// Schema maps each object, such as `table column "public"."t"."id"`, to a hash of its definition.
// A missing object reads as zero.
type Schema map[string]int64

// ReadSchema hashes every object that users have created, except the import's publication.
func ReadSchema(ctx context.Context, c *pgx.Conn, publication string) (Schema, error) {
	return ReadHashes(ctx, c, publication, false)
}

func ReadHashes(ctx context.Context, c *pgx.Conn, publication string, onlyRights bool) (Schema, error) {
	s := Schema{}
	var name string
	var hash int64
	rows, _ := c.Query(ctx, schemaSQL, publication, onlyRights) // ForEachRow returns the error
	if _, err := pgx.ForEachRow(rows, []any{&name, &hash}, func() error {
		s[name] = hash | 1
		return nil
	}); err != nil {
		return nil, fmt.Errorf("read the schema: %w", err)
	}
	return s, nil
}

// Baseline holds the objects that differed right after pg_restore, mostly because major versions
// print definitions differently. They count as equal until either side changes.
type Baseline map[string]hashes

type hashes struct {
	Source int64 `json:"source"`
	Target int64 `json:"target"`
}

// NewBaseline takes the source's schema from before and after the dump, because the dump may hold
// either form of an object that changed in between.
func NewBaseline(before, after, target Schema) Baseline {
	b := Baseline{}
	for _, name := range b.differing(before, target) {
		if before[name] == after[name] {
			b[name] = hashes{before[name], target[name]}
		}
	}
	return b
}

// Missing returns the objects that the dump left out.
func (b Baseline) Missing() (names []string) {
	for name, h := range b {
		if h.Target == 0 {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

func (b Baseline) differing(source, target Schema) (names []string) {
	for _, side := range []Schema{source, target} {
		for name := range side {
			if now := (hashes{source[name], target[name]}); now.Source != now.Target && now != b[name] {
				names = append(names, name)
			}
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// Differences describes each object that differs.
func (b Baseline) Differences(source, target Schema) []string {
	names := b.differing(source, target)
	for i, name := range names {
		switch {
		case target[name] == 0:
			names[i] += " (only on the source)"
		case source[name] == 0:
			names[i] += " (only on the target)"
		default:
			names[i] += " (changed)"
		}
	}
	return names
}

func MissingNote(objects []string) string {
	return "The copy lacks these objects of the source: " + pgsql.List(objects) + "."
}

// Database is what CREATE DATABASE needs.
type Database struct {
	Owner, Encoding, Collate, CType string
	Provider, Locale, Rules         string // of PostgreSQL 15 and later
}

const DatabaseSQL = `SELECT pg_get_userbyid(datdba) AS owner, pg_encoding_to_char(encoding) AS encoding, datcollate AS collate, datctype AS ctype,
	j ->> 'datlocprovider' AS provider, coalesce(j ->> 'datlocale', j ->> 'daticulocale') AS locale, j ->> 'daticurules' AS rules
FROM pg_database d, to_json(d) j WHERE datname = current_database()`

// ProviderRoles matches the roles with which managed services run a server.
const ProviderRoles = `^(rds(admin|repladmin|topmgr|proxyadmin)|azuresu|azure_superuser|` +
	`cloudsql(admin|agent|replica|importexport|observability)|cloud_admin|supabase_.*)$`

var IsProviderRole = regexp.MustCompile(ProviderRoles).MatchString

const SuperuserObjectsSQL = `(SELECT tableoid, oid, evtowner, 'event trigger ' || quote_ident(evtname) FROM pg_event_trigger
	UNION ALL SELECT tableoid, oid, fdwowner, 'foreign-data wrapper ' || quote_ident(fdwname) FROM pg_foreign_data_wrapper) o (classid, objid, owner, name)`

// GrantsSQL returns statements that give an object exactly the privileges in acl. Each is granted by
// its grantor, who alone can revoke it, after the grant that gave the grantor the option.
func GrantsSQL(object, owner, acl string) string {
	return `(ARRAY[format('REVOKE ALL ON %s FROM PUBLIC, %I', ` + object + `, pg_get_userbyid(` + owner + `))] || ARRAY(
		WITH RECURSIVE item AS (SELECT * FROM aclexplode(nullif(` + acl + `, '{}'))),
		holder (id, privilege, depth) AS (SELECT ` + owner + `, privilege_type, 0 FROM item
			UNION SELECT grantee, privilege, depth + 1 FROM holder JOIN item ON grantor = id AND privilege_type = privilege AND is_grantable AND depth < 20)
		SELECT format(CASE WHEN depth > 0 THEN 'SET ROLE %5$I; GRANT %1$s ON %2$s TO %3$s%4$s; RESET ROLE' ` +
		`ELSE 'GRANT %s ON %s TO %s%s' END, privilege_type, ` + object + `,
			CASE grantee WHEN 0 THEN 'PUBLIC' ELSE quote_ident(pg_get_userbyid(grantee)) END, CASE WHEN is_grantable THEN ' WITH GRANT OPTION' END,
			pg_get_userbyid(grantor)) COLLATE "C"
		FROM item, LATERAL (SELECT min(depth) AS depth FROM holder WHERE id = grantor AND privilege = privilege_type) d ORDER BY depth, 1))`
}
