// Package carry carries the logins and sequences of a database cluster forward over a rollback.
package carry

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/postgres/apps"
	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
)

// Values are the logins and sequences of one server. The fields with a JSON name are stored, and
// travel between agents. The others matter only for the restored state.
type Values struct {
	Roles     []Role     `json:"roles"`
	Databases []Database `json:"databases"`
	// Logged is from the WAL that is given up. It is nil if that was not read.
	Logged []xlog.SequenceLog `json:"logged,omitzero"`
}

// AddLogs keeps those of the logs that may have a value which the present sequences have forgotten.
func (v *Values) AddLogs(logs xlog.SequenceLogs) {
	logs, v.Logged = maps.Clone(logs), []xlog.SequenceLog{}
	for _, db := range v.Databases {
		for _, s := range db.Sequences {
			file := xlog.SequenceFile{Database: db.OID, File: s.File}
			if _, isForgotten := logs[file].Forgotten(s.Descending, true); !isForgotten {
				delete(logs, file)
			}
		}
	}
	v.Logged = slices.AppendSeq(v.Logged, maps.Values(logs))
}

// Role is a role other than Postgres's and the agents' own.
type Role struct {
	Name       string `json:"name"`
	CanLogin   bool   `json:"login,omitempty"`
	Password   string `json:"password,omitempty"` // the verifier
	ValidUntil string `json:"valid_until"`        // with a time zone, or "infinity"
	// SecondOf names the role for which `role rotate` has made this login.
	SecondOf string `json:"second_of,omitempty"`
	IsNewer  bool   `json:"newer,omitempty"` // of the two logins

	Attributes  string `json:"-"` // those that a second login does not inherit, in SQL
	ActsAsOther bool   `json:"-"` // it has the setting "role"
}

// Database holds the sequences of one database that admits connections.
type Database struct {
	OID       uint32     `json:"oid"`
	Name      string     `json:"name"`
	Sequences []Sequence `json:"sequences,omitempty"`
	Failure   string     `json:"-"` // why they cannot be listed
}

// Sequence has short JSON names, because there may be tens of thousands.
type Sequence struct {
	OID      uint32 `json:"o"`
	Name     string `json:"n"` // qualified and quoted
	Last     int64  `json:"l"`
	IsCalled bool   `json:"c,omitempty"` // Last has been given out
	IsUnread bool   `json:"u,omitempty"` // Last and IsCalled are unknown

	Min, Max   int64 `json:"-"`
	Descending bool  `json:"-"`
	// File is 0 if the WAL does not tell how far the sequence got: it is unlogged, or it cycles.
	File uint32 `json:"-"`
}

// Plan is what brings the present values into the restored state.
type Plan struct {
	Roles     []RoleChange
	Sequences map[string][]Sequence // by database, with the values to set
	// NotCarried names the sequences that may give out values again, each with the reason.
	NotCarried []string
}

// RoleChange is the change of one role. Its statements may hold a password's verifier.
type RoleChange struct {
	Name       string
	Kind       ChangeKind
	Statements []string
}

// ChangeKind says why a role changes.
type ChangeKind uint8

// The kinds.
const (
	LoginChanged ChangeKind = iota // its password, LOGIN or VALID UNTIL has changed since
	Dropped                        // it returns without LOGIN
	SecondLogin                    // `role rotate` has made it since
)

// NewPlan compares the present values with the restored ones. It does no I/O.
func NewPlan(present, restored Values) Plan {
	p := Plan{Roles: planRoles(present.Roles, restored.Roles), Sequences: map[string][]Sequence{}}
	logs := xlog.IndexSequenceLogs(present.Logged)
	for _, db := range restored.Databases {
		if db.Failure != "" {
			p.NotCarried = append(p.NotCarried, fmt.Sprintf("the sequences of %s (%s)", db.Name, db.Failure))
		}
		later := successorsIn(present, db)
		for _, s := range db.Sequences {
			successors := later(s)
			if present.Logged != nil && s.File != 0 {
				successors = append(successors, s.asLogged(logs, db.OID))
			}
			next, problem := advance(s, successors)
			if next != s {
				p.Sequences[db.Name] = append(p.Sequences[db.Name], next)
			}
			if problem != "" {
				p.NotCarried = append(p.NotCarried, describe(db.Name, s, problem))
			}
		}
	}
	return p
}

// asLogged returns s at the furthest value that the WAL has for it.
func (s Sequence) asLogged(logs xlog.SequenceLogs, database uint32) Sequence {
	if l, found := logs[xlog.SequenceFile{Database: database, File: s.File}]; found {
		s.Last, _ = l.Forgotten(s.Descending, false)
		s.IsCalled = true
	}
	return s
}

func describe(database string, s Sequence, problem string) string {
	return fmt.Sprintf("%s.%s (%s)", database, s.Name, problem)
}

// successorsIn returns a function that finds what a sequence of db has become: itself under any name,
// and the one that has its name now.
func successorsIn(present Values, db Database) func(Sequence) []Sequence {
	byOID, byName := map[uint32][]Sequence{}, map[string][]Sequence{}
	for _, now := range present.Databases {
		if now.OID != db.OID && now.Name != db.Name {
			continue
		}
		for _, s := range now.Sequences {
			byName[s.Name] = append(byName[s.Name], s)
			if now.OID == db.OID {
				byOID[s.OID] = append(byOID[s.OID], s)
			}
		}
	}
	return func(s Sequence) []Sequence { return slices.Concat(byOID[s.OID], byName[s.Name]) }
}

// advance returns s with the furthest value that its bounds allow. A value beyond them is left out,
// because a sequence at its bound would fail every insert.
func advance(s Sequence, successors []Sequence) (_ Sequence, problem string) {
	if len(successors) == 0 {
		return s, "dropped since"
	}
	if s.IsUnread {
		return s, "it cannot be read"
	}
	if !slices.ContainsFunc(successors, func(now Sequence) bool { return now.OID == s.OID }) {
		problem = "dropped and created again since" // its own last value is gone
	}
	for _, now := range successors {
		switch {
		case now.IsUnread:
			problem = "its present value cannot be read"
		case !s.isBehind(now):
		case now.Last < s.Min || now.Last > s.Max:
			problem = fmt.Sprintf("%d is beyond its restored bounds", now.Last)
		default:
			s.Last, s.IsCalled = now.Last, now.IsCalled
		}
	}
	return s, problem
}

// isBehind reports whether other is further in the direction of s.
func (s Sequence) isBehind(other Sequence) bool {
	if s.Last == other.Last {
		return other.IsCalled && !s.IsCalled
	}
	return s.Descending == (other.Last < s.Last)
}

func planRoles(present, restored []Role) (changes []RoleChange) {
	now, then := rolesByName(present), rolesByName(restored)
	for _, old := range restored {
		r, exists := now[old.Name]
		switch {
		case !exists && old.CanLogin:
			changes = append(changes, RoleChange{old.Name, Dropped, []string{"ALTER ROLE " + ident(old.Name) + " NOLOGIN"}})
		case exists && r.login() != old.login():
			changes = append(changes, RoleChange{old.Name, LoginChanged, r.loginSQL(r.SecondOf == old.SecondOf)})
		}
	}
	for _, r := range present {
		_, existed := then[r.Name]
		if role, ok := then[r.SecondOf]; ok && !existed {
			create := append(apps.SecondLoginSQL(role.Name, r.Name, role.ActsAsOther), "ALTER ROLE "+ident(r.Name)+" "+role.Attributes)
			changes = append(changes, RoleChange{r.Name, SecondLogin, append(create, r.loginSQL(true)...)})
		}
	}
	return changes
}

func rolesByName(roles []Role) map[string]Role {
	byName := map[string]Role{}
	for _, r := range roles {
		byName[r.Name] = r
	}
	return byName
}

// login returns the part of r that is carried.
func (r Role) login() Role {
	return Role{CanLogin: r.CanLogin, Password: r.Password, ValidUntil: r.ValidUntil, IsNewer: r.IsNewer}
}

// loginSQL gives the role of the same name the login of r. sameRole says that it has the same SecondOf.
func (r Role) loginSQL(sameRole bool) []string {
	login, password := "NOLOGIN", "NULL"
	if r.CanLogin {
		login = "LOGIN"
	}
	if r.Password != "" {
		password = literal(r.Password)
	}
	statements := []string{fmt.Sprintf("ALTER ROLE %s %s PASSWORD %s VALID UNTIL %s", ident(r.Name), login, password, literal(r.ValidUntil))}
	if r.SecondOf != "" && sameRole {
		statements = append(statements, apps.MarkSecondSQL(r.Name, r.IsNewer))
	}
	return statements
}

func ident(name string) string   { return pgx.Identifier{name}.Sanitize() }
func literal(text string) string { return "'" + strings.ReplaceAll(text, "'", "''") + "'" }
