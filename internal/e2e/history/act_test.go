package history

import (
	"fmt"
	"slices"
	"strings"
	"time"
)

// act is an action in progress.
type act struct {
	*history
	action
	on          *member   // the member that has the action's role
	shared      bool      // another action runs at the same time
	otherClaims resources // that action's
	choices     int       // what is left of the variant

	begin func(*act) (undo func()) // the operation's run
}

// pick returns a number below n, as the variant decides.
func (a *act) pick(n int) int {
	choice := a.choices % n
	a.choices /= n
	return choice
}

func choose[T any](a *act, options ...T) T { return options[a.pick(len(options))] }

// unique returns a name that the history has not used.
func (a *act) unique(prefix string) string { return fmt.Sprint(prefix, a.next()) }

// exitRefused is the exit code of a safety check. A person would try again a little later.
const (
	exitRefused  = 4
	refusalLimit = 30 * time.Second
)

// disturbed reports whether a fault or another action may make this one fail.
func (a *act) disturbed() bool { return a.shared || a.calendar.troubled(since(time.Now())) }

// try does a part of the action. In an undisturbed cluster it must succeed at once, or after a
// refusal. Otherwise it is repeated, so f must be safe to repeat.
func (a *act) try(f func() error) {
	var last string
	for began := time.Now(); ; a.sleep(time.Second) {
		err := f()
		if err == nil {
			return
		}
		if text := err.Error(); text != last {
			last = text
			a.logf("%s: %.600s", a.op.name, strings.Join(strings.Fields(text), " "))
		}
		switch took := time.Since(began); {
		case a.disturbed() && took > 2*patience:
			failf(recovery, "%s keeps failing: %v", a.op.name, err)
		case !a.disturbed() && (exitCode(err) != exitRefused || took > refusalLimit):
			failf(quiet, "%s failed in a healthy cluster: %v", a.op.name, err)
		}
		a.excuse(repeatedCommand, a.op.name)
	}
}

// shellMember returns where a person would type a command: on the action's member, if it is up.
func (a *act) shellMember() *member {
	for _, m := range append([]*member{a.on}, a.members()...) {
		if m.powered() && m.isMember() {
			return m
		}
	}
	return a.on
}

// command runs holdfast once.
func (a *act) command(args ...string) (string, error) { return a.shellMember().holdfast(args...) }

// holdfast runs a command that must succeed.
func (a *act) holdfast(args ...string) (out string) {
	a.try(func() (err error) { out, err = a.command(args...); return err })
	return out
}

func (a *act) sqlAt(to func() login, statements ...string) (out string) {
	a.try(func() (err error) { out, err = a.query(to(), statements...); return err })
	return out
}

// sql runs statements as the application, through the pooled port.
func (a *act) sql(statements ...string) string {
	return a.sqlAt(func() login { return a.pooledLogin(appDatabase) }, statements...)
}

// admin runs statements as a superuser, through the unpooled port.
func (a *act) admin(statements ...string) string {
	return a.sqlAt(func() login { return a.unpooledLogin(dbaRole, appDatabase) }, statements...)
}

// adminOn runs statements as a superuser on one member, unless it has left.
func (a *act) adminOn(m *member, statements ...string) {
	a.try(func() error {
		if !m.isMember() {
			return nil
		}
		_, err := a.query(m.login(dbaRole, appDatabase), statements...)
		return err
	})
}

// createTable replaces a table that has the columns id and v, and records its rows as a fact.
func (a *act) createTable(name string, rows int, options string) {
	a.facts.forget(name)
	a.sql(fmt.Sprintf(`DROP TABLE IF EXISTS %[1]s; CREATE TABLE %[1]s (id int PRIMARY KEY, v text) %[3]s;
		INSERT INTO %[1]s SELECT n, md5('%[1]s' || n) FROM generate_series(1, %[2]d) n`, name, rows, options))
	a.recordRows(name, rows)
}

func (a *act) recordRows(table string, rows int) {
	a.facts.record(table, fact{query: fmt.Sprintf("SELECT count(*) = %d FROM public.%s WHERE v = md5('%[2]s' || id)", rows, table)})
}

func (a *act) dropTable(name string) {
	a.facts.forget(name)
	a.sql("DROP TABLE IF EXISTS " + name)
	a.facts.record(name, fact{query: "SELECT to_regclass('public." + name + "') IS NULL"})
}

// fillSegments completes n WAL segments.
func (a *act) fillSegments(n int) {
	a.admin(slices.Repeat([]string{"SELECT pg_logical_emit_message(true, 'test', '')", "SELECT pg_switch_wal()"}, n)...)
}
