package pgupgrade

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"
)

// extensionOwnersSQL prints the statements that give the extensions back to their owners, if any.
// pg_upgrade keeps the roles' OIDs and the owners of an extension's objects, but creates the
// extension itself as the superuser. No ALTER changes that owner, so the statements write the two
// catalog rows that CREATE EXTENSION had written. Built-in roles have no row in pg_shdepend.
const extensionOwnersSQL = `SELECT coalesce(string_agg(format($$WITH x AS (
		UPDATE pg_extension SET extowner = r.oid FROM pg_authid r WHERE extname = %L AND extowner = 10 AND r.oid = %s RETURNING pg_extension.oid, extowner)
	INSERT INTO pg_shdepend (dbid, classid, objid, objsubid, refclassid, refobjid, deptype)
	SELECT d.oid, 'pg_extension'::regclass, x.oid, 0, 'pg_authid'::regclass, extowner, 'o' FROM x, pg_database d
	WHERE datname = current_database() AND extowner >= 16384$$, extname, extowner), ';'), '') FROM pg_extension WHERE extowner <> 10`

// A Membership is one that a role without SUPERUSER may revoke before version 16. From then on only
// its grantor may, and pg_upgrade makes that the superuser.
type Membership struct {
	Role, Member, Grantor string // quoted; Grantor is empty if version 16 would not accept it
	Admin                 bool
}

// membershipsSQL keeps a grantor who has the ADMIN option itself, unless that option leads back to
// the same grant.
const membershipsSQL = `WITH RECURSIVE grants AS (
	SELECT m.*, g.oid IS NOT NULL AS delegated, g.oid IS NOT NULL AND member <> 10
		AND EXISTS (SELECT FROM pg_auth_members a WHERE (a.roleid, a.member) = (m.roleid, m.grantor) AND a.admin_option) AS by_admin
	FROM pg_auth_members m LEFT JOIN pg_roles g ON g.oid = grantor AND NOT g.rolsuper
), rooted AS (
	SELECT roleid, member FROM grants WHERE NOT by_admin
	UNION SELECT g.roleid, g.member FROM grants g JOIN rooted r ON (r.roleid, r.member) = (g.roleid, g.grantor)
) SELECT roleid::regrole::text, member::regrole::text, CASE WHEN by_admin AND (roleid, member) IN (TABLE rooted) THEN grantor::regrole::text ELSE '' END, admin_option
FROM grants m WHERE current_setting('server_version_num')::int < 160000 AND (delegated OR EXISTS (
	SELECT FROM pg_auth_members a JOIN pg_roles r ON r.oid = a.member WHERE a.roleid = m.roleid AND a.member <> m.member AND a.admin_option AND NOT rolsuper))
ORDER BY 1, 2`

// carryGrantors replaces the superuser's grants. It skips what was revoked after the check.
func (j Job) carryGrantors(ctx context.Context, c *pgx.Conn) error {
	for _, m := range j.Facts.Memberships {
		if m.Grantor == "" || j.New.Major < 16 {
			continue
		}
		var unchanged bool
		err := c.QueryRow(ctx, `SELECT count(*) = 2 FROM pg_auth_members WHERE roleid = to_regrole($1)
			AND ((member, admin_option, grantor) = (to_regrole($2), $4, 10) OR member = to_regrole($3) AND admin_option)`, m.Role, m.Member, m.Grantor, m.Admin).Scan(&unchanged)
		if err == nil && unchanged {
			_, err = c.Exec(ctx, fmt.Sprintf("GRANT %[1]s TO %[2]s WITH ADMIN %[3]t GRANTED BY %[4]s; REVOKE %[1]s FROM %[2]s GRANTED BY %[5]s",
				m.Role, m.Member, m.Admin, m.Grantor, pgx.Identifier{j.Facts.Superuser}.Sanitize()))
		}
		if err != nil {
			return fmt.Errorf("PostgreSQL %d cannot keep %s as the grantor of %s to %s (%w): revoke that membership, and grant it again as a superuser", j.New.Major, m.Grantor, m.Role, m.Member, err)
		}
	}
	return nil
}
