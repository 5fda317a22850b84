//go:build linux

package pgimport

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/postgres"
)

// preparer keeps the target's roles and settings equal to the source's. It is safe for concurrent use.
type preparer struct {
	session *session

	mu      sync.Mutex // held while roles and settings are copied, and while the target opens
	applied []string   // the statements that last copied the settings
}

// newPreparer returns the one preparer of a session.
func newPreparer(s *session) *preparer { return &preparer{session: s} }

// exclude runs work while no call of prepare runs.
func (pr *preparer) exclude(work func() error) error {
	pr.mu.Lock()
	defer pr.mu.Unlock()
	return work()
}

// prepare copies the roles, the rights on the database and the settings, if they have changed.
func (pr *preparer) prepare(ctx context.Context, p pair) error {
	s := pr.session
	pr.mu.Lock()
	defer pr.mu.Unlock()
	st := s.store.state()
	if st.Phase.Opened() { // an observation came too late
		return nil
	}
	if err := syncRoles(ctx, s, p); err != nil {
		return err
	}
	if err := syncDatabaseRights(ctx, p, st.Database); err != nil {
		return err
	}
	plan, err := planSettings(ctx, p, s.host.local(), st.Database)
	if err != nil || slices.Equal(plan.statements, pr.applied) {
		return err
	}
	if err := plan.apply(ctx, p.target); err != nil {
		return err
	}
	pr.applied = plan.statements
	return nil
}

// syncRoles creates roles in the transaction that records them, so an abort finds them all.
func syncRoles(ctx context.Context, s *session, p pair) error {
	st := s.store.state()
	c, readable, err := readCarriedRoles(ctx, p.source)
	if err != nil {
		return err
	}
	source := c.roles
	statements, created, err := roleStatements(ctx, p.target, source, st.Roles)
	if err != nil {
		return err
	}
	if err := tryRoleStatements(ctx, p.target, statements); err != nil {
		return err
	}
	user := st.Source.Params["user"]
	unknown := slices.ContainsFunc(source, func(r role) bool { return r.Name == user && r.Login && !r.usablePassword() })
	if unknown && st.Source.Password != "" && slices.Contains(created, user) {
		verifier, err := postgres.SCRAMVerifier(st.Source.Password, "")
		if err != nil {
			return err
		}
		statements = append(statements, "ALTER ROLE "+ident(user)+" PASSWORD "+literal(verifier))
	}
	var logins []string
	for _, r := range source {
		if r.Login && (!readable || r.Password != "") {
			logins = append(logins, r.Name)
		}
	}
	if len(statements) == 0 && slices.Equal(logins, st.Logins) {
		return nil
	}
	if err := s.store.update(ctx, func(st *state) { st.Roles, st.Logins = slices.Concat(st.Roles, created), logins }, statements...); err != nil {
		return fmt.Errorf("copy the roles: %w", err)
	}
	return nil
}

// tryRoleStatements finds a rejected statement without harm to the store's connection.
func tryRoleStatements(ctx context.Context, target *pgx.Conn, statements []string) error {
	if len(statements) == 0 {
		return nil
	}
	err := execAll(ctx, target, "BEGIN; "+strings.Join(statements, ";\n"))
	rollbackErr := execAll(ctx, target, "ROLLBACK")
	return cmp.Or(rejection("copy the roles", err), rollbackErr)
}

// neutralSettings override the database's in the import's own sessions, which include those of
// pg_restore and the apply worker. A server skips the settings that it does not know.
var neutralSettings = []string{"role=none", "event_triggers=off",
	"default_transaction_read_only=off", "default_transaction_isolation=read committed", "statement_timeout=0", "lock_timeout=0", "transaction_timeout=0",
	"idle_session_timeout=0", "idle_in_transaction_session_timeout=0", "temp_file_limit=-1", "exit_on_error=off",
	"lc_messages=C", "lc_monetary=C", "xmloption=content", "array_nulls=on"}

func alterOwnSessions(database string) string {
	return "ALTER ROLE " + superuser + " IN DATABASE " + ident(database)
}

// settingsPlan holds the statements that give the target the database's settings.
type settingsPlan struct {
	statements []string
	pinned     []string // settings of the source's server that become the database's

	// Settings that only the cluster's role has, as "name of role".
	overridden, inherited []string
}

// closesSource matches the setting with which the cutover, or the user, stops writes.
func closesSource(setting string) bool {
	return strings.HasPrefix(setting, "default_transaction_read_only=")
}

// planSettings needs the roles on the target.
func planSettings(ctx context.Context, p pair, target server, database string) (plan settingsPlan, err error) {
	admin, err := target.connect(ctx, "postgres", nil)
	if err != nil {
		return plan, err
	}
	defer closeConn(admin)
	type scope struct {
		Role     string
		Settings []string
	}
	const scopesSQL = `SELECT rolname AS role, setconfig AS settings FROM pg_db_role_setting LEFT JOIN pg_roles r ON r.oid = setrole
		WHERE setdatabase = (SELECT oid FROM pg_database WHERE datname = current_database()) ORDER BY 1`
	scopes, err1 := records[scope](ctx, p.source, scopesSQL)
	from, err2 := serverDefaults(ctx, p.source)
	d, err3 := record[struct{ Owner string }](ctx, p.source, databaseSQL)
	owners, err4 := roleSettings(ctx, p.source, d.Owner)
	to, err5 := serverDefaults(ctx, admin)
	known, err6 := readSettingNames(ctx, admin)
	roles, _, err7 := readRoles(ctx, admin)
	carried, _, err8 := readCarriedRoles(ctx, p.source)
	everyone, err9 := column[string](ctx, p.source, "SELECT unnest(setconfig) FROM pg_db_role_setting WHERE setrole = 0 AND setdatabase = 0")
	custom, err10 := changedCustomSettings(ctx, p.source, admin)
	if err := cmp.Or(err1, err2, err3, err4, err5, err6, err7, err8, err9, err10); err != nil {
		return plan, err
	}
	// ALTER ROLE ALL ranks between the server and the database, whose own settings follow below.
	everyone = slices.DeleteFunc(known.filter(everyone), closesSource)
	plan.pinned = union(slices.Concat(changedDefaults(from, to), custom), everyone)
	alterDatabase := "ALTER DATABASE " + ident(database)
	plan.statements = settingStatements(alterDatabase, plan.pinned)
	existing := map[string]role{}
	for _, r := range roles {
		existing[r.Name] = r
	}
	var shared []string // what the source's sessions get without a setting of their role
	for _, name := range slices.Sorted(maps.Keys(from)) {
		shared = append(shared, name+"="+from[name])
	}
	shared = slices.Concat([]string{"role=none"}, shared, plan.pinned)
	for _, s := range scopes {
		if s.Role == "" {
			shared = append(shared, slices.DeleteFunc(slices.Clone(s.Settings), closesSource)...)
		}
	}
	for _, r := range carried.roles { // a role that the cluster had before gets its settings in this database only
		if settings := known.filter(r.Settings); !slices.Equal(settings, existing[r.Name].Settings) {
			scopes = slices.Insert(scopes, 0, scope{r.Name, settings})
		}
		scopes = slices.Insert(scopes, 0, scope{r.Name, r.encoded}, scope{r.Name, plan.override(existing[r.Name], r, shared)})
	}
	for _, s := range scopes {
		alter, settings := "ALTER ROLE "+ident(s.Role)+" IN DATABASE "+ident(database), known.filter(s.Settings)
		if s.Role == "" {
			alter, settings = alterDatabase, slices.DeleteFunc(settings, closesSource)
		} else if existing[s.Role].Name == "" {
			continue
		}
		plan.statements = append(plan.statements, settingStatements(alter, settings)...)
	}
	plan.statements = append(plan.statements, settingStatements(alterOwnSessions(database), known.filter(slices.Concat(owners, neutralSettings)))...)
	return plan, nil
}

// override returns the values in shared, of which later ones win, for the settings that a role has
// only in the cluster. They would otherwise reach its sessions in the imported database.
func (plan *settingsPlan) override(have, want role, shared []string) (settings []string) {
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
		case last(slices.Concat(want.Settings, want.encoded), name) != "" || theirs == setting:
		case theirs == "":
			plan.inherited = append(plan.inherited, withoutSecrets([]string{setting})[0]+" of "+have.Name)
		default:
			settings, plan.overridden = append(settings, theirs), append(plan.overridden, name+" of "+have.Name)
		}
	}
	return settings
}

// apply replaces the settings of the target's database. The commit that ends the phase waits for the standbys.
func (plan settingsPlan) apply(ctx context.Context, target *pgx.Conn) error {
	resets, err := column[string](ctx, target, `SELECT CASE setrole WHEN 0 THEN 'ALTER' ELSE format('ALTER ROLE %I IN', pg_get_userbyid(setrole)) END
		|| format(' DATABASE %I RESET ALL', datname) FROM pg_db_role_setting JOIN pg_database d ON d.oid = setdatabase WHERE datname = current_database()`)
	if err != nil {
		return err
	}
	// With quoting on, Postgres would store a search_path in another spelling than the source's.
	setup := []string{"SET LOCAL quote_all_identifiers = off", "SET LOCAL synchronous_commit = off"}
	return rejection("copy the database's settings", execAll(ctx, target, strings.Join(slices.Concat(setup, resets, plan.statements), ";\n")))
}
