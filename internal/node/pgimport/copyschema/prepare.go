package copyschema

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/catalog"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/connect"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/pgsql"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/report"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/roles"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/session"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/settings"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/state"
	"github.com/holdfast-db/holdfast/internal/postgres"
)

// Preparer keeps the target's roles and settings equal to the source's. It is safe for concurrent use.
type Preparer struct {
	session *session.Session

	mu      sync.Mutex // held while roles and settings are copied, and while the target opens
	applied []string   // the statements that last copied the settings
}

// NewPreparer returns the one preparer of a session.
func NewPreparer(s *session.Session) *Preparer { return &Preparer{session: s} }

// Exclude runs work while no call of Prepare runs.
func (pr *Preparer) Exclude(work func() error) error {
	pr.mu.Lock()
	defer pr.mu.Unlock()
	return work()
}

// Prepare copies the roles, the rights on the database and the settings, if they have changed.
func (pr *Preparer) Prepare(ctx context.Context, p connect.Pair) error {
	s := pr.session
	pr.mu.Lock()
	defer pr.mu.Unlock()
	st := s.Store.State()
	if st.Phase.Opened() { // an observation came too late
		return nil
	}
	if err := syncRoles(ctx, s, p); err != nil {
		return err
	}
	if err := SyncDatabaseRights(ctx, p, st.Database); err != nil {
		return err
	}
	plan, err := PlanSettings(ctx, p, s.Member.Server(), st.Database)
	if err != nil || slices.Equal(plan.statements, pr.applied) {
		return err
	}
	if err := plan.Apply(ctx, p.Target); err != nil {
		return err
	}
	pr.applied = plan.statements
	return nil
}

// syncRoles creates roles in the transaction that records them, so an abort finds them all.
func syncRoles(ctx context.Context, s *session.Session, p connect.Pair) error {
	st := s.Store.State()
	c, readable, err := roles.ReadCarried(ctx, p.Source)
	if err != nil {
		return err
	}
	source := c.Roles
	statements, created, err := roles.Statements(ctx, p.Target, source, st.Roles)
	if err != nil {
		return err
	}
	if err := tryRoleStatements(ctx, p.Target, statements); err != nil {
		return err
	}
	user := st.Source.Params["user"]
	unknown := slices.ContainsFunc(source, func(r roles.Role) bool { return r.Name == user && r.Login && !r.UsablePassword() })
	if useGiven := unknown && s.Source.Password != ""; useGiven && slices.Contains(created, user) {
		verifier, err := postgres.SCRAMVerifier(s.Source.Password, "")
		if err != nil {
			return err
		}
		statements = append(statements, "ALTER ROLE "+pgsql.Ident(user)+" PASSWORD "+pgsql.Literal(verifier))
	}
	var logins []string
	for _, r := range source {
		if r.UsesPassword(readable) {
			logins = append(logins, r.Name)
		}
	}
	if len(statements) == 0 && slices.Equal(logins, st.Logins) {
		return nil
	}
	if err := s.Store.Update(ctx, func(st *state.State) { st.Roles, st.Logins = slices.Concat(st.Roles, created), logins }, statements...); err != nil {
		return fmt.Errorf("copy the roles: %w", err)
	}
	return nil
}

// tryRoleStatements finds a rejected statement before it can close the store's connection.
func tryRoleStatements(ctx context.Context, target *pgx.Conn, statements []string) error {
	if len(statements) == 0 {
		return nil
	}
	err := pgsql.Exec(ctx, target, "BEGIN; "+strings.Join(statements, ";\n"))
	rollbackErr := pgsql.Exec(ctx, target, "ROLLBACK")
	return cmp.Or(report.AsRefusal("copy the roles", err), rollbackErr)
}

// neutralSettings override the database's in the import's own sessions, which include those of
// pg_restore and the apply worker. A server skips the settings that it does not know.
var neutralSettings = []string{"role=none", "event_triggers=off",
	"default_transaction_read_only=off", "default_transaction_isolation=read committed", "statement_timeout=0", "lock_timeout=0", "transaction_timeout=0",
	"idle_session_timeout=0", "idle_in_transaction_session_timeout=0", "temp_file_limit=-1", "exit_on_error=off",
	"lc_messages=C", "lc_monetary=C", "xmloption=content", "array_nulls=on"}

func alterOwnSessions(database string) string {
	return "ALTER ROLE " + connect.Superuser + " IN DATABASE " + pgsql.Ident(database)
}

// SettingsPlan holds the statements that give the target the database's settings.
type SettingsPlan struct {
	statements []string
	Pinned     []string // settings of the source's server that become the database's

	// Settings that only the cluster's role has, as "name of role".
	Overridden, Inherited []string
}

// closesSource matches the setting with which the cutover, or the user, stops writes.
func closesSource(setting string) bool {
	return strings.HasPrefix(setting, "default_transaction_read_only=")
}

// PlanSettings needs the roles on the target. Apply the plan before the restore, because indexes and constraints can depend on it.
func PlanSettings(ctx context.Context, p connect.Pair, target connect.Server, database string) (plan SettingsPlan, err error) {
	admin, err := target.Connect(ctx, "postgres", nil)
	if err != nil {
		return plan, err
	}
	defer pgsql.Close(admin)
	type scope struct {
		Role     string
		Settings []string
	}
	const scopesSQL = `SELECT rolname AS role, setconfig AS settings FROM pg_db_role_setting LEFT JOIN pg_roles r ON r.oid = setrole
		WHERE setdatabase = (SELECT oid FROM pg_database WHERE datname = current_database()) ORDER BY 1`
	scopes, err1 := pgsql.Records[scope](ctx, p.Source, scopesSQL)
	from, err2 := settings.ServerDefaults(ctx, p.Source)
	d, err3 := pgsql.Record[struct{ Owner string }](ctx, p.Source, catalog.DatabaseSQL)
	owners, err4 := settings.OfRole(ctx, p.Source, d.Owner)
	to, err5 := settings.ServerDefaults(ctx, admin)
	known, err6 := settings.ReadNames(ctx, admin)
	targetRoles, _, err7 := roles.Read(ctx, admin)
	carried, _, err8 := roles.ReadCarried(ctx, p.Source)
	everyone, err9 := pgsql.Column[string](ctx, p.Source, "SELECT unnest(setconfig) FROM pg_db_role_setting WHERE setrole = 0 AND setdatabase = 0")
	custom, err10 := settings.ChangedCustom(ctx, p.Source, admin)
	if err := cmp.Or(err1, err2, err3, err4, err5, err6, err7, err8, err9, err10); err != nil {
		return plan, err
	}
	// ALTER ROLE ALL ranks between the server and the database, whose own settings follow below.
	everyone = slices.DeleteFunc(known.Filter(everyone), closesSource)
	plan.Pinned = pgsql.Union(slices.Concat(settings.ChangedDefaults(from, to), custom), everyone)
	alterDatabase := "ALTER DATABASE " + pgsql.Ident(database)
	plan.statements = settings.Statements(alterDatabase, plan.Pinned)
	existing := map[string]roles.Role{}
	for _, r := range targetRoles {
		existing[r.Name] = r
	}
	var shared []string // what the source's sessions get without a setting of their role
	for _, name := range slices.Sorted(maps.Keys(from)) {
		shared = append(shared, name+"="+from[name])
	}
	shared = slices.Concat([]string{"role=none"}, shared, plan.Pinned)
	for _, s := range scopes {
		if s.Role == "" {
			shared = append(shared, slices.DeleteFunc(slices.Clone(s.Settings), closesSource)...)
		}
	}
	for _, r := range carried.Roles { // a role that the cluster had before gets its settings in this database only
		if values := known.Filter(r.Settings); !slices.Equal(values, existing[r.Name].Settings) {
			scopes = slices.Insert(scopes, 0, scope{r.Name, values})
		}
		scopes = slices.Insert(scopes, 0, scope{r.Name, r.Encoded}, scope{r.Name, plan.override(existing[r.Name], r, shared)})
	}
	for _, s := range scopes {
		alter, values := "ALTER ROLE "+pgsql.Ident(s.Role)+" IN DATABASE "+pgsql.Ident(database), known.Filter(s.Settings)
		if s.Role == "" {
			alter, values = alterDatabase, slices.DeleteFunc(values, closesSource)
		} else if existing[s.Role].Name == "" {
			continue
		}
		plan.statements = append(plan.statements, settings.Statements(alter, values)...)
	}
	plan.statements = append(plan.statements, settings.Statements(alterOwnSessions(database), known.Filter(slices.Concat(owners, neutralSettings)))...)
	return plan, nil
}

// override returns the values in shared, of which later ones win, for the settings that a role has
// only in the cluster. They would otherwise reach its sessions in the imported database.
func (plan *SettingsPlan) override(have, want roles.Role, shared []string) (overrides []string) {
	last := func(all []string, name string) string {
		for _, setting := range slices.Backward(all) {
			if n, _, _ := strings.Cut(setting, "="); strings.EqualFold(n, name) {
				return setting
			}
		}
		return ""
	}
	for _, setting := range have.Settings {
		name, _, _ := strings.Cut(setting, "=")
		switch theirs := last(shared, name); {
		case last(slices.Concat(want.Settings, want.Encoded), name) != "" || theirs == setting:
		case theirs == "":
			plan.Inherited = append(plan.Inherited, settings.WithoutSecrets([]string{setting})[0]+" of "+have.Name)
		default:
			overrides, plan.Overridden = append(overrides, theirs), append(plan.Overridden, name+" of "+have.Name)
		}
	}
	return overrides
}

// Apply replaces the settings of the target's database. The commit that ends the phase waits for the standbys.
func (plan SettingsPlan) Apply(ctx context.Context, target *pgx.Conn) error {
	resets, err := pgsql.Column[string](ctx, target, `SELECT CASE setrole WHEN 0 THEN 'ALTER' ELSE format('ALTER ROLE %I IN', pg_get_userbyid(setrole)) END
		|| format(' DATABASE %I RESET ALL', datname) FROM pg_db_role_setting JOIN pg_database d ON d.oid = setdatabase WHERE datname = current_database()`)
	if err != nil {
		return err
	}
	// With quoting on, Postgres would store a search_path in another spelling than the source's.
	setup := []string{"SET LOCAL quote_all_identifiers = off", "SET LOCAL synchronous_commit = off"}
	return report.AsRefusal("copy the database's settings", pgsql.Exec(ctx, target, strings.Join(slices.Concat(setup, resets, plan.statements), ";\n")))
}
