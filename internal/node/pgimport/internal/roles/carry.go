package roles

import (
	"slices"
	"strings"

	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/catalog"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/report"
)

// ImportRole is the role that the manual and every fix create on the source. It is never carried.
const ImportRole = "holdfast_import"

// The rights that an import needs, and an application does not.
var (
	importAttributes = []string{"REPLICATION", "BYPASSRLS"}
	importGroups     = []string{"pg_signal_backend", "rds_replication"}
)

// definersSQL lists the owners of objects that run with their owner's rights, as foreign keys do too.
const definersSQL = `SELECT DISTINCT pg_get_userbyid(owner) FROM (
	SELECT tableoid, oid, proowner, pronamespace FROM pg_proc WHERE prosecdef
	UNION ALL SELECT tableoid, oid, relowner, relnamespace FROM pg_class WHERE relhasrules OR relhastriggers
) o (class, oid, owner, namespace) JOIN pg_namespace n ON n.oid = namespace
WHERE o.oid >= 16384 AND NOT ` + catalog.ExcludedSQL + ` AND NOT EXISTS (SELECT FROM pg_depend WHERE classid = class AND objid = o.oid AND deptype = 'e')`

// Carried is the source's roles as the target gets them, and what was taken from them.
type Carried struct {
	Roles []Role

	Locked   []string // these lose their login, password and attributes
	definers []string // likewise, but they stay superusers
	self     string
	withheld []string // from self
}

// carry decides which rights reach the cluster. It takes the role that the import connects as, and the result of definersSQL. A superuser
// counts as the user's own if the import's role is a member of it, which no provider allows.
func carry(source []Role, self string, definers []string) Carried {
	c := Carried{self: self}
	for _, r := range source {
		r.MemberOf = slices.DeleteFunc(slices.Clone(r.MemberOf), func(m membership) bool { return m.Role == ImportRole })
		otherSuperuser := r.Super && !r.Held
		runsUserObjects := slices.Contains(definers, r.Name) && !catalog.IsProviderRole(r.Name)
		providerAccount := r.Name != self && catalog.IsProviderRole(r.Name) && (r.Login || r.Super)
		switch {
		case r.Name == ImportRole && !r.Named:
			continue
		case r.Name == ImportRole:
			r.lock("SUPERUSER")
			r.MemberOf = nil
		case otherSuperuser && runsUserObjects:
			r.lock()
			c.definers = append(c.definers, r.Name)
		case otherSuperuser || providerAccount:
			r.lock("SUPERUSER")
			c.Locked = append(c.Locked, r.Name)
		case r.Name == self && !r.Super:
			c.withheld = r.revoke(importAttributes...)
			r.MemberOf = slices.DeleteFunc(r.MemberOf, func(m membership) bool {
				if slices.Contains(importGroups, m.Role) {
					c.withheld = append(c.withheld, m.Role)
				}
				return slices.Contains(importGroups, m.Role)
			})
		}
		c.Roles = append(c.Roles, r)
	}
	return c
}

// lock leaves a role that nobody can log in as.
func (r *Role) lock(more ...string) {
	r.revoke(append([]string{"LOGIN", "CREATEROLE", "CREATEDB", "REPLICATION", "BYPASSRLS"}, more...)...)
	r.Login, r.Password, r.Settings = false, "", nil
	r.Super = r.Super && !slices.Contains(more, "SUPERUSER")
}

// revoke returns the attributes that the role had.
func (r *Role) revoke(attributes ...string) (had []string) {
	words := strings.Split(r.Attributes, " ")
	for i, word := range words {
		if slices.Contains(attributes, word) {
			words[i], had = "NO"+word, append(had, word)
		}
	}
	r.Attributes = strings.Join(words, " ")
	return had
}

// Notes skips the roles that exist in the cluster, whose attributes do not change.
func (c Carried) Notes(existing []string) []string {
	fresh := func(names []string) []string {
		return slices.DeleteFunc(slices.Clone(names), func(name string) bool { return slices.Contains(existing, name) })
	}
	var r report.Report
	r.AddNote("These superusers and provider's roles arrive without a login or special attributes; "+
		"to keep a superuser of yours, grant it to the import's role", fresh(c.Locked))
	r.AddNote("These superusers arrive without a login, and stay superusers because their views, foreign keys or functions run with their rights",
		fresh(c.definers))
	r.AddNote("Role "+c.self+" does not get the import's rights here; if the application needs them, import as a separate role "+ImportRole, c.withheld)
	return r.Notes
}
