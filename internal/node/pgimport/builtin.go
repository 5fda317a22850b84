//go:build linux

package pgimport

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/postgres/undumped"
)

// This file handles the user's changes to built-in objects and to those of extensions, which no dump has.

// findUndumped skips the extensions that are left out.
func findUndumped(ctx context.Context, source *pgx.Conn) ([]undumped.Change, error) {
	excluded, err := column[string](ctx, source, "SELECT extname::text FROM pg_extension e WHERE "+excludedExtensionSQL)
	if err != nil {
		return nil, err
	}
	changes, err := undumped.Find(ctx, source)
	return slices.DeleteFunc(changes, func(c undumped.Change) bool { return slices.Contains(excluded, c.Extension) }), err
}

// syncUndumped repeats the changes that can be repeated, and returns all. Generated columns and
// indexes can depend on them.
func syncUndumped(ctx context.Context, p pair) ([]undumped.Change, error) {
	changes, err := findUndumped(ctx, p.source)
	if err != nil {
		return nil, err
	}
	for _, c := range changes {
		if c.SQL == "" {
			continue
		}
		// The commit that ends the phase waits for the standbys.
		err := execQuietly(ctx, p.target, "SET LOCAL synchronous_commit = off; "+c.SQL)
		if err != nil && (c.Kind != undumped.Privileges || sqlState(err) != undefinedTable) { // a view that this version lacks
			return nil, fmt.Errorf("copy %s: %w", pretty(c.String()), err)
		}
	}
	return changes, nil
}

// judgeUndumped reports the changes that cannot be repeated. On a managed service only the provider
// can have made an object in pg_catalog, and the user cannot move it.
func judgeUndumped(r *Report, changes []undumped.Change, roles []role) {
	managed := slices.ContainsFunc(roles, func(r role) bool { return isProviderRole(r.Name) || r.Name == "heroku_admin" })
	var lost []string
	for _, c := range changes {
		switch {
		case c.SQL != "":
		case c.Kind == undumped.Created && !managed:
			object := strings.NewReplacer("statistics object ", "statistics ", "composite type ", "type ").Replace(c.Object)
			r.refuse(pretty(c.Object)+" is in a system schema, which pg_dump leaves out",
				"ALTER "+object+" SET SCHEMA public; or move it to another schema in the application's search_path, or drop it")
		default:
			lost = append(lost, c.String())
		}
	}
	r.note("pg_dump leaves these out; if they are yours, repeat them here as "+superuser+" before the cutover", lost)
}

// recheckUndumped covers what was changed after the start.
func recheckUndumped(ctx context.Context, p pair) error {
	changes, err := syncUndumped(ctx, p)
	if err != nil {
		return err
	}
	roles, _, err := readRoles(ctx, p.source)
	var r Report
	if judgeUndumped(&r, changes, roles); err == nil && len(r.Obstacles) > 0 {
		return refuse("%s: %s", r.Obstacles[0].Problem, r.Obstacles[0].Fix)
	}
	return err
}

// completeUserMappings copies the options that only a mapping's own role can read, and pg_dump has
// therefore left out. It returns the mappings of the roles that the import cannot become.
func completeUserMappings(ctx context.Context, p pair) (unreadable []string, err error) {
	mappings, err := records[struct {
		ID           uint32
		Role, Server string
	}](ctx, p.source, `SELECT umid::int8 AS id, usename AS role, srvname AS server FROM pg_user_mappings
		WHERE umoptions IS NULL AND current_setting('is_superuser') = 'off' ORDER BY 2, 3`)
	if err != nil {
		return nil, err
	}
	for _, m := range mappings {
		results, err := p.source.PgConn().Exec(ctx, fmt.Sprintf(`SET LOCAL ROLE %s; SELECT string_agg(format('ADD %%I %%L', option_name, option_value), ', ')
			FROM pg_user_mappings, pg_options_to_table(umoptions) WHERE umid = %d`, ident(m.Role), m.ID)).ReadAll()
		if p.source.IsClosed() {
			return nil, err
		}
		if err != nil || results[1].Rows[0][0] == nil {
			unreadable = append(unreadable, m.Role+" on "+m.Server)
			continue
		}
		err = execQuietly(ctx, p.target, "ALTER USER MAPPING FOR "+ident(m.Role)+" SERVER "+ident(m.Server)+" OPTIONS ("+string(results[1].Rows[0][0])+")")
		if err != nil && !isUndefined(err) { // its server may be left out
			return nil, fmt.Errorf("copy the user mapping of %s on %s: %w", m.Role, m.Server, err)
		}
	}
	return unreadable, nil
}
