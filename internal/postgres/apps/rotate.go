package apps

import (
	"context"
	"fmt"
	"strings"
)

// A role has one password, so rotations alternate between the role itself and a second login, whose
// sessions become the role. These comments mark the second login, and say which of the two is newer.
const (
	newerLogin = "holdfast: the newer login of its role"
	olderLogin = "holdfast: the older login of its role"
)

func markSecond(login, comment string) string {
	return "COMMENT ON ROLE " + ident(login) + " IS " + literal(comment)
}

// SecondLoginSQL returns the statements that give a role a second login, which cannot log in yet.
// It gets the role's settings. actsAsOther says that those already name a role.
func SecondLoginSQL(role, second string, actsAsOther bool) []string {
	return append([]string{"CREATE ROLE " + ident(second) + " IN ROLE " + ident(role)}, secondSettings(role, second, actsAsOther)...)
}

// MarkSecondSQL returns the statement that records which login of a role is the newer.
func MarkSecondSQL(second string, isNewer bool) string {
	if isNewer {
		return markSecond(second, newerLogin)
	}
	return markSecond(second, olderLogin)
}

func secondSettings(role, second string, actsAsOther bool) []string {
	statements := []string{"DELETE FROM pg_db_role_setting WHERE setrole = " + roleOID(second), copySettings(role, second)}
	if actsAsOther {
		return statements
	}
	return append(statements, "ALTER ROLE "+ident(second)+" SET role = "+literal(role))
}

// secondName returns an unused name that fits, such as app_2.
func (c Catalog) secondName(role string) string {
	for n := 2; ; n++ {
		suffix := fmt.Sprint("_", n)
		name := strings.ToValidUTF8(role[:min(len(role), maxName-len(suffix))], "") + suffix
		if !c.hasRole(name) {
			return name
		}
	}
}

// Rotate gives the role's other login a password. The present one works until EndLogin.
func (s Server) Rotate(ctx context.Context, role, verifier string) (Result, error) {
	c, err := s.Read(ctx, false)
	if err != nil {
		return Result{}, err
	}
	r, err := c.ExistingRole(role)
	switch {
	case err != nil:
		return Result{}, err
	case r.OldLogin != "":
		return Result{}, refuse("the last rotation is not finished, so both %s and %s can log in. Once all clients use %[2]s, add --finish. If you lack its password, add --cancel", r.OldLogin, r.Login)
	case role == c.server.Initial:
		return Result{}, refuse(`major upgrades need the login %s, so it cannot alternate with another: change its password with psql's \password`, role)
	case r.Login == "":
		return Result{}, refuse("the role %s cannot log in, so it has no password to rotate", role)
	}
	var statements []string
	next, second, mark := role, r.Second, olderLogin
	if second == "" {
		second = c.secondName(role)
		statements = []string{"CREATE ROLE " + ident(second) + " IN ROLE " + ident(role)}
	}
	if r.Login == role {
		next, mark = second, newerLogin
	}
	if err := s.checkRules(ctx, r.Login, next); err != nil {
		return Result{}, err
	}
	// A login does not inherit these. A password that has expired gives the new one no limit.
	attributes, err := column(ctx, s, maintenanceDatabase, `SELECT format('%sSUPERUSER %sREPLICATION CONNECTION LIMIT %s VALID UNTIL %L',
		CASE WHEN NOT rolsuper THEN 'NO' END, CASE WHEN NOT rolreplication THEN 'NO' END, rolconnlimit, CASE WHEN rolvaliduntil > now() THEN rolvaliduntil ELSE 'infinity' END)
		FROM pg_authid WHERE oid = `+roleOID(role))
	if err != nil {
		return Result{}, fmt.Errorf("read the role's attributes: %w", err)
	}
	statements = append(statements, "ALTER ROLE "+ident(next)+" LOGIN "+strings.Join(attributes, "")+" PASSWORD "+literal(verifier), markSecond(second, mark))
	if next == second {
		statements = append(statements, secondSettings(role, second, r.ActsAs != "")...)
	}
	if err := s.transact(ctx, maintenanceDatabase, statements...); err != nil {
		return Result{}, fmt.Errorf("set the new password: %w", err)
	}
	result := c.changed(role, next, "")
	result.OldLogin = r.Login
	return result, nil
}

// checkRules refuses a login that pg_hba.conf would treat differently from the present one.
func (s Server) checkRules(ctx context.Context, present, next string) error {
	names := func(login string) string {
		return `EXISTS (SELECT FROM unnest(user_name) u WHERE CASE WHEN u LIKE '/%' AND current_setting('server_version_num')::int >= 160000
			THEN ` + literal(login) + ` ~ substr(u, 2) ELSE u = ` + literal(login) + ` END)`
	}
	found, err := column(ctx, s, maintenanceDatabase, `SELECT concat_ws(' ', type, array_to_string(database, ','), array_to_string(user_name, ','), address)
		FROM pg_hba_file_rules WHERE type <> 'local' AND (`+names(present)+` <> `+names(next)+`
			OR 'sameuser' = ANY (database) AND (user_name && ARRAY['all', '+' || `+literal(present)+`] OR `+names(present)+`))`)
	if err != nil {
		return fmt.Errorf("read the client rules: %w", err)
	}
	if len(found) > 0 {
		return refuse("the client rule %q would treat the login %s differently from %s. Write +ROLE in place of the role's name, and samerole in place of sameuser; see `holdfast config list`", found[0], next, present)
	}
	return nil
}

// EndLogin ends a rotation: the old login stops working, or with cancel the new one. Repeated, it
// ends the sessions that the first call could not reach.
func (s Server) EndLogin(ctx context.Context, role string, cancel bool) (Result, error) {
	c, err := s.Read(ctx, false)
	if err != nil {
		return Result{}, err
	}
	r, err := c.ExistingRole(role)
	if err != nil {
		return Result{}, err
	}
	result := c.Access(role, "")
	if r.Second == "" || r.Login == "" {
		return result, nil
	}
	result.Changed = r.OldLogin != ""
	if cancel && result.Changed {
		result.Login = r.OldLogin
	}
	mark := olderLogin
	result.OldLogin = r.Second
	if result.Login == r.Second {
		result.OldLogin, mark = role, newerLogin
	}
	return result, s.lockOut(ctx, result.OldLogin, markSecond(r.Second, mark))
}
