package copyschema

import (
	"context"
	"fmt"
	"slices"

	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/catalog"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/connect"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/pgsql"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/report"
)

// This file copies the owners of extensions and of their objects, which no dump has.

// ownership is an extension, or one of its objects, with its owner.
type ownership struct {
	Kind, Name string // for ALTER
	Owner      string
}

// ownershipsSQL leaves out the objects of superusers: a trusted extension's C functions must not
// pass to a role that is none here. A sequence comes after the table whose owner it must share.
const ownershipsSQL = `SELECT upper(replace(replace(o.type, '-', ' '), 'statistics object', 'statistics')) AS kind, ` +
	`o.identity AS name, rolname::text AS owner FROM (
	SELECT tableoid, oid, oid, extowner FROM pg_extension WHERE oid >= 16384
	UNION ALL SELECT classid, objid, d.refobjid, r.oid FROM pg_depend d JOIN pg_shdepend s USING (classid, objid) JOIN pg_roles r ON r.oid = s.refobjid
		WHERE d.deptype = 'e' AND s.deptype = 'o' AND NOT rolsuper AND dbid = (SELECT oid FROM pg_database WHERE datname = current_database())
) m (classid, objid, extension, owner) JOIN pg_extension e ON e.oid = m.extension ` +
	`JOIN pg_roles r ON r.oid = m.owner, pg_identify_object(m.classid, m.objid, 0) o
WHERE rolname !~ '` + catalog.ProviderRoles + `' AND NOT ` + catalog.ExcludedExtensionSQL + ` ORDER BY o.type = 'sequence', 1, 2`

// sql gives the object to its owner. PostgreSQL has no ALTER EXTENSION ... OWNER TO, so for an
// extension it makes the two changes to the catalog that REASSIGN OWNED would.
func (o ownership) sql() string {
	if o.Kind != "EXTENSION" {
		return "ALTER " + o.Kind + " " + o.Name + " OWNER TO " + pgsql.Ident(o.Owner)
	}
	const ofExtension = ` pg_extension e, pg_database d WHERE datname = current_database() AND quote_ident(extname) = `
	name := pgsql.Literal(o.Name)
	return `UPDATE pg_extension SET extowner = ` + pgsql.Literal(pgsql.Ident(o.Owner)) + `::regrole WHERE quote_ident(extname) = ` + name + `;
		DELETE FROM pg_shdepend USING` + ofExtension + name + ` AND (dbid, classid, objid, deptype) = (d.oid, e.tableoid, e.oid, 'o');
		INSERT INTO pg_shdepend (dbid, classid, objid, objsubid, refclassid, refobjid, deptype)
			SELECT d.oid, e.tableoid, e.oid, 0, 'pg_authid'::regclass, extowner, 'o' FROM` + ofExtension + name + ` AND extowner >= 16384`
}

// SyncOwners returns the objects that the target does not let their owner have, such as an event trigger.
func SyncOwners(ctx context.Context, p connect.Pair) (refused []string, _ error) {
	want, err := pgsql.Records[ownership](ctx, p.Source, ownershipsSQL)
	if err != nil {
		return nil, fmt.Errorf("read the owners of the source's extensions: %w", err)
	}
	have, err := pgsql.Records[ownership](ctx, p.Target, ownershipsSQL)
	if err != nil {
		return nil, fmt.Errorf("read the owners of the copy's extensions: %w", err)
	}
	for _, o := range want {
		if slices.Contains(have, o) {
			continue
		}
		// The commit that ends the phase waits for the standbys.
		switch err := pgsql.ExecWithoutTriggers(ctx, p.Target, "SET LOCAL synchronous_commit = off; "+o.sql()); {
		case err == nil, pgsql.IsUndefined(err): // this version of the extension lacks the object
		case report.IsPermanent(err):
			refused = append(refused, o.Name+" (of "+o.Owner+")")
		default:
			return nil, fmt.Errorf("copy the owner of %s: %w", pgsql.Pretty(o.Name), err)
		}
	}
	return refused, nil
}
