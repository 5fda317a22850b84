package cutover

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/holdfast-db/holdfast/internal/node/pgimport/compare"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/copyschema"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/catalog"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/connect"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/pgsql"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/report"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/state"
)

// An omission is a part of the source that the import cannot carry. It refuses the cutover until the
// user has made up for it, or accepts it by name.
type omission struct {
	name    string // scripts rely on it
	problem string // is followed by the objects
	find    func(context.Context, connect.Pair, state.State) ([]string, error)
}

var omissions = []omission{
	{"builtin-changes", "the copy lacks these changes to built-in objects and extensions, which you can repeat here as " + connect.Superuser, findUnrepeated},
	{"missing-objects", "the copy lacks these objects, which you can create here as " + connect.Superuser, findMissing},
	{"extension-rows", "these tables of extensions have other rows than on the source, because pg_dump leaves those out", findExtensionRows},
	{"mapping-options", "these user mappings lack their options, which you can set here", findBareMappings},
	{"logical-slots", "these logical slots get no change after the cutover; drop them on the source once their consumers have finished", findSlots},
}

// OmissionNames returns the names that a user can accept.
func OmissionNames() (names []string) {
	for _, o := range omissions {
		names = append(names, o.name)
	}
	return names
}

// CheckOmissions refuses while the target lacks something that accepted does not name.
func (sw *Switch) CheckOmissions(ctx context.Context, p connect.Pair, accepted []string) error {
	var problems, names []string
	for _, o := range omissions {
		if slices.Contains(accepted, o.name) {
			continue
		}
		objects, err := o.find(ctx, p, sw.Store.State())
		if err != nil {
			return fmt.Errorf("look for %s: %w", o.name, err)
		}
		if len(objects) > 0 {
			problems, names = append(problems, o.problem+": "+pgsql.List(objects)), append(names, o.name)
		}
	}
	if len(names) == 0 {
		return nil
	}
	return report.Refuse("%s. To cut over without them, add --accept-loss %s", strings.Join(problems, "; "), strings.Join(names, ","))
}

func findUnrepeated(ctx context.Context, p connect.Pair, _ state.State) ([]string, error) {
	changes, err := copyschema.FindUnrepeated(ctx, p)
	if err != nil {
		return nil, err
	}
	functions, err := compare.ExtensionFunctions(ctx, p)
	return append(changes, functions...), err
}

func findMissing(ctx context.Context, p connect.Pair, st state.State) ([]string, error) {
	missing := st.Baseline.Missing()
	if len(missing) == 0 {
		return nil, nil
	}
	source, err := catalog.ReadSchema(ctx, p.Source, st.Name())
	if err != nil {
		return nil, err
	}
	target, err := catalog.ReadSchema(ctx, p.Target, st.Name())
	return slices.DeleteFunc(missing, func(name string) bool { return source[name] == 0 || target[name] != 0 }), err
}

// findExtensionRows also returns a table that has data on the source and cannot be compared.
func findExtensionRows(ctx context.Context, p connect.Pair, _ state.State) (differing []string, _ error) {
	tables, err := pgsql.Column[string](ctx, p.Source, `SELECT `+catalog.RelationNameSQL+` FROM `+catalog.UserRelationsSQL+
		` WHERE relkind = 'r' AND NOT `+catalog.HasUserDataSQL+` AND pg_relation_size(c.oid) > 0 ORDER BY 1`)
	if err != nil {
		return nil, err
	}
	for _, table := range tables {
		sql := `SELECT coalesce(sum(hashtextextended((t.*)::text, 0))::text, '') FROM ONLY ` + table + ` t`
		want, sourceErr := pgsql.Value[string](ctx, p.Source, sql)
		if sourceErr != nil && !report.IsPermanent(sourceErr) {
			return nil, sourceErr
		}
		got, targetErr := pgsql.Value[string](ctx, p.Target, sql)
		if targetErr != nil && !report.IsPermanent(targetErr) {
			return nil, targetErr
		}
		if sourceErr != nil || want != "" && want != got {
			differing = append(differing, table)
		}
	}
	return differing, nil
}

// findBareMappings returns the mappings whose options were not copied, and have not been set since.
func findBareMappings(ctx context.Context, p connect.Pair, _ state.State) ([]string, error) {
	const sql = `SELECT usename || ' on ' || srvname FROM pg_user_mappings WHERE umoptions IS NULL`
	hidden, err := pgsql.Column[string](ctx, p.Source, sql+` AND current_setting('is_superuser') = 'off'
		AND NOT CASE umuser WHEN 0 THEN pg_has_role((SELECT srvowner FROM pg_foreign_server WHERE oid = srvid), 'USAGE')
			ELSE pg_has_role(umuser, 'MEMBER') AND has_server_privilege(umuser, srvid, 'USAGE') END ORDER BY 1`)
	if err != nil {
		return nil, err
	}
	bare, err := pgsql.Column[string](ctx, p.Target, sql)
	return slices.DeleteFunc(hidden, func(name string) bool { return !slices.Contains(bare, name) }), err
}

func findSlots(ctx context.Context, p connect.Pair, _ state.State) ([]string, error) {
	slots, err := pgsql.Column[string](ctx, p.Source, "SELECT slot_name::text FROM pg_replication_slots WHERE database = current_database() AND NOT temporary ORDER BY 1")
	return slices.DeleteFunc(slots, state.IsImportName), err
}
