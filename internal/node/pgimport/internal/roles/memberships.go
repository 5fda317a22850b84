package roles

import (
	"cmp"
	"context"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/pgsql"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/report"
)

// This file decides about memberships. They apply to every database of the cluster, so an import
// changes only those that involve a role of its own, and refuses if the others differ.

// membership is one row of pg_auth_members.
type membership struct {
	Role    string
	Admin   bool
	Options string // of PostgreSQL 16 and later
	Grantor string // empty for the bootstrap superuser
}

// grantorsSince is the version from which REVOKE removes only the caller's own grant of a role.
const grantorsSince = 16

// edge is a membership with its member.
type edge struct {
	Member string
	membership
}

func (e edge) String() string { return e.Member + " in " + e.Role }

func edgesOf(roles []Role) (edges []edge) {
	for _, r := range roles {
		for _, m := range r.MemberOf {
			edges = append(edges, edge{r.Name, m})
		}
	}
	return edges
}

func (e edge) grantedBy() string {
	if e.Grantor == "" {
		return ""
	}
	return " GRANTED BY " + pgsql.Ident(e.Grantor)
}

func (e edge) grantSQL() string {
	sql := "GRANT " + pgsql.Ident(e.Role) + " TO " + pgsql.Ident(e.Member)
	if e.Options != "" {
		sql += fmt.Sprintf(" WITH ADMIN %t, %s", e.Admin, e.Options)
	} else if e.Admin {
		sql += " WITH ADMIN OPTION"
	}
	return sql + e.grantedBy()
}

func (e edge) revokeSQL() string {
	return "REVOKE " + pgsql.Ident(e.Role) + " FROM " + pgsql.Ident(e.Member) + e.grantedBy() + " CASCADE"
}

func (m membership) inherits() bool { return !strings.Contains(m.Options, "INHERIT false") }
func (m membership) sets() bool     { return !strings.Contains(m.Options, "SET false") }

func options(inherit, set bool) string { return fmt.Sprintf("INHERIT %t, SET %t", inherit, set) }

// merge adds the rights of another grant of the same role.
func (m *membership) merge(other membership) {
	m.Admin = m.Admin || other.Admin
	if m.Options != "" {
		m.Options = options(m.inherits() || other.inherits(), m.sets() || other.sets())
	}
}

// Sets is the roles of both servers.
type Sets struct {
	source, target []Role
	owned          []string // created by earlier runs of this import
	major          int      // of the target

	onSource, onTarget map[string]Role
}

func newSets(source, target []Role, owned []string, major int) Sets {
	byName := func(roles []Role) map[string]Role {
		m := map[string]Role{}
		for _, r := range roles {
			m[r.Name] = r
		}
		return m
	}
	return Sets{source, target, owned, major, byName(source), byName(target)}
}

func ReadSets(ctx context.Context, target *pgx.Conn, source []Role, owned []string) (Sets, error) {
	have, _, err1 := Read(ctx, target)
	major, err2 := pgsql.Value[int](ctx, target, "SELECT "+pgsql.MajorSQL)
	return newSets(source, have, owned, major), cmp.Or(err1, err2)
}

func (s Sets) inSource(name string) bool { return s.onSource[name].Name != "" }

// isImported reports whether the import has created the role, or is about to.
func (s Sets) isImported(name string) bool {
	return slices.Contains(s.owned, name) || s.inSource(name) && s.onTarget[name].Name == ""
}

// manages leaves alone what the user has granted here to a role that only the cluster has.
func (s Sets) manages(e edge) bool {
	return s.isImported(e.Member) || s.isImported(e.Role) && (s.inSource(e.Member) || !s.inSource(e.Role))
}

// present returns the target's memberships, with the grantors that matter.
func (s Sets) present() []edge {
	edges := edgesOf(s.target)
	for i := range edges {
		if s.major < grantorsSince {
			edges[i].Grantor = ""
		}
	}
	return edges
}

// wanted returns the memberships that the import manages, each after that of its grantor. A grantor
// needs the ADMIN option; orphans are those whose grantor will not have it.
func (s Sets) wanted() (edges, orphans []edge) {
	admins := map[[2]string]bool{}
	for _, e := range s.present() {
		if e.Admin && !s.manages(e) {
			admins[[2]string{e.Member, e.Role}] = true
		}
	}
	pending := slices.DeleteFunc(edgesOf(s.source), func(e edge) bool { return !s.manages(e) })
	for i, e := range pending {
		ordinaryGrantor := s.inSource(e.Grantor) && !s.onSource[e.Grantor].WasSuper && !s.onTarget[e.Grantor].Bootstrap
		if s.major < grantorsSince || !ordinaryGrantor {
			pending[i].Grantor = ""
		}
	}
	for len(pending) > 0 {
		i := slices.IndexFunc(pending, func(e edge) bool { return e.Grantor == "" || admins[[2]string{e.Grantor, e.Role}] })
		if i < 0 { // an administrator first, whose own grants can then be kept
			i = max(slices.IndexFunc(pending, func(e edge) bool { return e.Admin }), 0)
			orphans = append(orphans, pending[i])
			pending[i].Grantor = ""
		}
		e := pending[i]
		pending = slices.Delete(pending, i, i+1)
		if e.Admin {
			admins[[2]string{e.Member, e.Role}] = true
		}
		if j := slices.IndexFunc(edges, e.sameGrant); j >= 0 {
			edges[j].merge(e.membership)
		} else {
			edges = append(edges, e)
		}
	}
	return edges, orphans
}

func (e edge) sameGrant(other edge) bool {
	return e.Member == other.Member && e.Role == other.Role && e.Grantor == other.Grantor
}

func (e edge) equal(other edge) bool {
	return e.sameGrant(other) && e.Admin == other.Admin && (e.Options == "" || other.Options == "" || e.Options == other.Options)
}

func (s Sets) planMemberships() (statements []string) {
	want, _ := s.wanted()
	have := s.present()
	revoked := map[string]bool{} // CASCADE can take other grants of the role with it
	for _, e := range have {
		if s.manages(e) && !slices.ContainsFunc(want, e.equal) {
			statements, revoked[e.Role] = append(statements, e.revokeSQL()), true
		}
	}
	for _, e := range want {
		if revoked[e.Role] || !slices.ContainsFunc(have, e.equal) {
			statements = append(statements, e.grantSQL())
		}
	}
	return statements
}

// total merges a member's grants of one role. Without any, it gives nothing.
func total(r Role, group string) (m membership, found bool) {
	m = membership{Role: group, Options: options(false, false)}
	for _, one := range r.MemberOf {
		if one.Role == group {
			m.merge(one)
			found = true
		}
	}
	return m, found
}

// dataRoles are the predefined roles that reach the rows of every database.
var dataRoles = []string{"pg_read_all_data", "pg_write_all_data"}

// JudgeMemberships compares the memberships that the import may not change.
func JudgeMemberships(r *report.Report, s Sets) {
	var extra []string
	seen, present := map[[2]string]bool{}, s.present()
	for _, e := range slices.Concat(edgesOf(s.source), present) {
		shared := !s.isImported(e.Member) && !s.isImported(e.Role) && (s.inSource(e.Member) || s.inSource(e.Role))
		if !shared || seen[[2]string{e.Member, e.Role}] {
			continue
		}
		seen[[2]string{e.Member, e.Role}] = true
		there, here := s.onSource[e.Member], s.onTarget[e.Member]
		want, wanted := total(there, e.Role)
		have, _ := total(here, e.Role)
		if oldSource := wanted && there.MemberOf[0].Options == ""; oldSource && s.major >= grantorsSince { // it has INHERIT on the role
			want.Options = options(!strings.Contains(there.Attributes, "NOINHERIT"), true)
		}
		lacks := want.Admin && !have.Admin || want.inherits() && !have.inherits() || want.sets() && !have.sets()
		exceeds := have.inherits() && !want.inherits() || have.sets() && !want.sets()
		if s.major < grantorsSince {
			want.Options = ""
		}
		var fix []string
		for _, m := range present {
			if same := m.Member == e.Member && m.Role == e.Role; same && exceeds {
				fix = append(fix, m.revokeSQL())
			}
		}
		if wanted {
			fix = append(fix, edge{e.Member, want}.grantSQL())
		}
		locally := strings.Join(fix, "; ") + "; in this cluster, which applies to all its databases. Or "
		reachesImport := s.inSource(e.Role) || slices.Contains(dataRoles, e.Role)
		switch {
		case here.Super: // it has every role's rights anyway
		case exceeds && reachesImport:
			r.AddObstacle("role "+e.Member+" of this cluster has rights of role "+e.Role+
				" that the source does not give it, and would have them in the imported database",
				locally+"give it the same membership on the source, or rename one side's role")
		case lacks:
			r.AddObstacle("role "+e.Member+" exists in this cluster without the membership in "+e.Role+" that it has on the source",
				locally+"revoke the membership on the source, or rename one side's role")
		case exceeds:
			extra = append(extra, e.String())
		case have.Admin && !want.Admin:
			extra = append(extra, e.String()+" (ADMIN)")
		}
	}
	r.AddNote("These roles of this cluster keep memberships that the source does not give", extra)
}

// DescribeMemberships notes what the import's own grants mean for the rest of the cluster.
func DescribeMemberships(r *report.Report, s Sets) {
	var joining, gaining, lost []string
	want, orphans := s.wanted()
	for _, e := range want {
		if !s.isImported(e.Role) {
			joining = append(joining, e.String())
		} else if !s.isImported(e.Member) {
			gaining = append(gaining, e.String())
		}
	}
	for _, e := range orphans {
		lost = append(lost, e.String()+" (by "+e.Grantor+")")
	}
	r.AddNote("These new roles join roles of this cluster, and get their rights in its other databases too", slices.Compact(joining))
	r.AddNote("These roles of this cluster join new roles, until an abort", slices.Compact(gaining))
	r.AddNote("The grantors of these memberships lack the ADMIN option, which PostgreSQL 16 and later require, so only a superuser can revoke them here", lost)
}

var attribute = regexp.MustCompile(`CONNECTION LIMIT \S+|VALID UNTIL '[^']*'|\S+`)

// ChangedAttributes names the attributes that existing roles have here, and not as the source's would arrive.
// Superusers have a note of their own.
func (s Sets) ChangedAttributes() (changed []string) {
	for _, want := range s.source {
		theirs := attribute.FindAllString(want.Attributes, -1)
		ours := slices.DeleteFunc(attribute.FindAllString(s.onTarget[want.Name].Attributes, -1), func(a string) bool { return slices.Contains(theirs, a) })
		if existing := !s.isImported(want.Name) && !s.onTarget[want.Name].Super; existing && len(ours) > 0 {
			changed = append(changed, want.Name+" ("+strings.Join(ours, " ")+")")
		}
	}
	return changed
}
