package copyschema

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/catalog"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/connect"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/pgsql"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/report"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/roles"
	"github.com/holdfast-db/holdfast/internal/postgres/undumped"
)

// This file handles the user's changes to built-in objects and to those of extensions, which no dump has.

// FindUndumped skips the extensions that are left out.
func FindUndumped(ctx context.Context, source *pgx.Conn) ([]undumped.Change, error) {
	excluded, err := pgsql.Column[string](ctx, source, "SELECT extname::text FROM pg_extension e WHERE "+catalog.ExcludedExtensionSQL)
	if err != nil {
		return nil, err
	}
	changes, err := undumped.Find(ctx, source)
	return slices.DeleteFunc(changes, func(c undumped.Change) bool { return slices.Contains(excluded, c.Extension) }), err
}

// SyncUndumped repeats the changes that can be repeated, and returns all. Generated columns and
// indexes can depend on them.
func SyncUndumped(ctx context.Context, p connect.Pair) ([]undumped.Change, error) {
	changes, err := FindUndumped(ctx, p.Source)
	if err != nil {
		return nil, err
	}
	for _, c := range changes {
		if c.SQL == "" {
			continue
		}
		// The commit that ends the phase waits for the standbys.
		err := pgsql.ExecWithoutTriggers(ctx, p.Target, "SET LOCAL synchronous_commit = off; "+c.SQL)
		versionLacksView := c.Kind == undumped.Privileges && pgsql.SQLState(err) == pgsql.UndefinedTable
		if err != nil && !versionLacksView {
			return nil, fmt.Errorf("copy %s: %w", pgsql.Pretty(c.String()), err)
		}
	}
	return changes, nil
}

// JudgeUndumped reports the changes that cannot be repeated. On a managed service only the provider
// can have made an object in pg_catalog, and the user cannot move it.
func JudgeUndumped(r *report.Report, changes []undumped.Change, sourceRoles []roles.Role) {
	managed := slices.ContainsFunc(sourceRoles, func(r roles.Role) bool { return catalog.IsProviderRole(r.Name) || r.Name == "heroku_admin" })
	var lost []string
	for _, c := range changes {
		switch {
		case c.SQL != "":
		case c.Kind == undumped.Created && !managed:
			object := strings.NewReplacer("statistics object ", "statistics ", "composite type ", "type ").Replace(c.Object)
			r.AddObstacle(pgsql.Pretty(c.Object)+" is in a system schema, which pg_dump leaves out",
				"ALTER "+object+" SET SCHEMA public; or move it to another schema in the application's search_path, or drop it")
		default:
			lost = append(lost, c.String())
		}
	}
	r.AddNote("pg_dump leaves these out; if they are yours, repeat them here as "+connect.Superuser+" before the cutover", lost)
}

// RecheckUndumped covers what was changed after the start.
func RecheckUndumped(ctx context.Context, p connect.Pair) error {
	changes, err := SyncUndumped(ctx, p)
	if err != nil {
		return err
	}
	sourceRoles, _, err := roles.Read(ctx, p.Source)
	var r report.Report
	JudgeUndumped(&r, changes, sourceRoles)
	if err == nil && len(r.Obstacles) > 0 {
		return report.Refuse("%s: %s", r.Obstacles[0].Problem, r.Obstacles[0].Fix)
	}
	return err
}

// CompleteUserMappings copies the options that only a mapping's own role can read, and pg_dump has
// therefore left out. It returns the mappings of the roles that the import cannot become.
func CompleteUserMappings(ctx context.Context, p connect.Pair) (unreadable []string, err error) {
	mappings, err := pgsql.Records[struct {
		ID           uint32
		Role, Server string
	}](ctx, p.Source, `SELECT umid::int8 AS id, usename AS role, srvname AS server FROM pg_user_mappings
		WHERE umoptions IS NULL AND current_setting('is_superuser') = 'off' ORDER BY 2, 3`)
	if err != nil {
		return nil, err
	}
	for _, m := range mappings {
		results, err := p.Source.PgConn().Exec(ctx, fmt.Sprintf(`SET LOCAL ROLE %s; SELECT string_agg(format('ADD %%I %%L', option_name, option_value), ', ')
			FROM pg_user_mappings, pg_options_to_table(umoptions) WHERE umid = %d`, pgsql.Ident(m.Role), m.ID)).ReadAll()
		if p.Source.IsClosed() {
			return nil, err
		}
		if err != nil || results[1].Rows[0][0] == nil {
			unreadable = append(unreadable, m.Role+" on "+m.Server)
			continue
		}
		err = pgsql.ExecWithoutTriggers(ctx, p.Target, "ALTER USER MAPPING FOR "+pgsql.Ident(m.Role)+" SERVER "+
			pgsql.Ident(m.Server)+" OPTIONS ("+string(results[1].Rows[0][0])+")")
		if err != nil && !pgsql.IsUndefined(err) { // its server may be left out
			return nil, fmt.Errorf("copy the user mapping of %s on %s: %w", m.Role, m.Server, err)
		}
	}
	return unreadable, nil
}
