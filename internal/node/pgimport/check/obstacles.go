package check

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/holdfast-db/holdfast/internal/node/pgimport/copyschema"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/follow"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/catalog"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/pgsql"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/report"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/roles"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/state"
	"github.com/holdfast-db/holdfast/internal/postgres"
	"github.com/holdfast-db/holdfast/internal/postgres/pgsession"
	"github.com/holdfast-db/holdfast/internal/text/units"
)

// minSourceMajor is the oldest version that the tests import from.
const minSourceMajor = 13

// judge lists the obstacles and notes that follow from the facts. It contacts no server.
// A judge function calls r.AddObstacle with the problem and its fix. A describe function only adds notes.
func judge(spec state.Spec, f facts) report.Report {
	r := report.Report{Source: spec.Source.String(), Database: spec.Database, Bytes: f.source.Bytes, Obstacles: []report.Obstacle{}, Notes: []string{}}
	for _, tables := range f.routes {
		r.Tables += len(tables)
	}
	judgeTarget(&r, spec, f) // the name of the database, and this cluster's settings
	if f.connectErr != nil {
		r.AddObstacle(f.connectErr.Error(),
			"check the connection string, the password, the role's CONNECT privilege and the source's pg_hba.conf; every member must be able to connect")
		return r
	}
	if major := f.source.Version / 10000; major < minSourceMajor {
		r.AddObstacle(fmt.Sprintf("the source runs PostgreSQL %d", major), fmt.Sprintf("upgrade it to %d or later, or use pg_dump and pg_restore", minSourceMajor))
		return r
	} else if major > postgres.MaxMajor {
		r.AddObstacle(fmt.Sprintf("the source runs PostgreSQL %d, and this holdfast supports up to %d", major, postgres.MaxMajor),
			"wait for a holdfast that supports it")
	} else if major > f.target.Major {
		r.AddObstacle(fmt.Sprintf("the source runs PostgreSQL %d, and this cluster the older %d", major, f.target.Major),
			fmt.Sprintf("use a cluster with PostgreSQL %d or later", major))
	}
	judgeExclusions(&r, spec, f)
	judgeLeftovers(&r, f)
	judgePrivileges(&r, spec, f) // what the import's role may do on the source
	if !spec.Offline {
		judgeReplication(&r, spec, f) // the source's settings, slots and WAL senders
		judgeTables(&r, spec, f)      // what logical replication needs of each table
	}
	judgeMembers(&r, f) // disk space, extensions and locales on every member
	copyschema.JudgeUndumped(&r, f.undumped, f.roles.Roles)
	describeRoles(&r, spec, f)
	roles.JudgeMemberships(&r, f.roleSets)
	roles.DescribeMemberships(&r, f.roleSets)
	describeRoleGrants(&r, f.roleGrants, f.roles.Roles)
	describeUnchecked(&r, spec, f)
	describeHazards(&r, spec, f)
	describeRest(&r, f)
	return r
}

func judgeTarget(r *report.Report, spec state.Spec, f facts) {
	const choose = "choose another name with --database NAME"
	switch name := spec.Database; {
	case slices.Contains([]string{"postgres", "template0", "template1"}, name) || strings.HasPrefix(name, "holdfast_import_"):
		r.AddObstacle("this cluster needs the database name "+name+" itself", choose)
	case len(name) > 63:
		r.AddObstacle("the database name is longer than 63 bytes", choose)
	case f.existing.OID != 0 && !f.existing.Empty:
		r.AddObstacle("this cluster already has a database "+name+" that is not empty", "drop it, or "+choose)
	case f.existing.OID != 0:
		r.Notes = append(r.Notes, "The empty database "+name+" of this cluster is replaced. Its sessions end when the copy begins.")
	}
	if !spec.Offline && f.target.FreeWorkers < 1 {
		r.AddObstacle("this cluster has no free logical replication worker",
			"raise max_logical_replication_workers with `holdfast config set`, then `holdfast restart --rolling`")
	}
}

func judgeExclusions(r *report.Report, spec state.Spec, f facts) {
	for _, name := range spec.ExcludeSchemas {
		system := strings.HasPrefix(name, "pg_") || name == "information_schema"
		if system || !slices.Contains(f.source.Schemas, name) {
			r.AddObstacle("the source has no schema "+pgsql.Ident(name)+" that can be left out",
				"give --exclude-schema the exact name of one schema, and repeat it for more")
		}
	}
	r.AddNote("These schemas are left out, with the extensions in them", spec.ExcludeSchemas)
}

// rightFix returns the fix for a right that the import lacks. It never changes another role than the
// import's own, because the application may use it.
func (f facts) rightFix(spec state.Spec, statement string) string {
	if f.source.User == pgsql.Ident(roles.ImportRole) {
		return statement
	}
	s, attributes := f.source, "LOGIN"
	groups := slices.Concat([]string{s.User, pgsql.Ident(f.database.Owner), pgsql.Ident("pg_signal_backend")},
		s.LargeObjectOwners, slices.Collect(maps.Values(s.Unreadable)))
	if !spec.Offline {
		for _, t := range slices.Concat(f.routes[catalog.Replicated], f.routes[catalog.Keyless]) {
			groups = append(groups, s.Unowned[t.Name])
		}
		groups = append(groups, s.Groups...)
		if len(s.Groups) == 0 {
			attributes += " REPLICATION"
		}
	}
	if s.HasRowSecurity {
		attributes += " BYPASSRLS"
	}
	groups = slices.DeleteFunc(groups, func(name string) bool {
		return name == "" || catalog.IsProviderRole(pgsql.Pretty(name)) || name == pgsql.Ident("pg_database_owner")
	})
	slices.Sort(groups)
	return "CREATE ROLE " + roles.ImportRole + " " + attributes + " IN ROLE " +
		strings.Join(slices.Compact(groups), ", ") + "; set its password, and import as that role"
}

// membershipFix is rightFix for a membership in the owner of an object. table may be empty.
func (f facts) membershipFix(spec state.Spec, owner, table string) string {
	exclude := "leave its schema out with --exclude-schema " + pgsql.Pretty(pgsql.QuotedName.FindString(table))
	if owner == pgsql.Ident("pg_database_owner") {
		owner = pgsql.Ident(f.database.Owner)
	}
	switch {
	case table == "":
		return f.rightFix(spec, "GRANT "+owner+" TO "+roles.ImportRole+";")
	case catalog.IsProviderRole(pgsql.Pretty(owner)):
		return exclude
	}
	return strings.TrimSuffix(f.membershipFix(spec, owner, ""), ";") + "; or, if it is the provider's, " + exclude
}

// closedLimit is the connection limit that closes the source. An offline import that has no other
// way back in leaves room for one session.
func closedLimit(spec state.Spec, f facts) int {
	if spec.Offline && pgsql.RefusedByServer(f.elsewhereErr) {
		return 1
	}
	return 0
}

func judgePrivileges(r *report.Report, spec state.Spec, f facts) {
	s, who := f.source, "role "+pgsql.Pretty(f.source.User)
	if s.Standby {
		r.AddObstacle("the source is a standby", "connect to its primary")
	}
	if !s.OwnsDatabase {
		r.AddObstacle(who+" does not own the database, so it cannot stop writes at the cutover", f.membershipFix(spec, pgsql.Ident(f.database.Owner), ""))
	}
	if len(s.Unstoppable) > 0 {
		r.AddObstacle(who+" cannot end the sessions of "+pgsql.ShortList(s.Unstoppable)+" at the cutover", f.membershipFix(spec, "pg_signal_backend", ""))
	}
	needsOtherDatabase := spec.Offline || f.replicationErr == nil && !exemptsWALSenders(s.Version)
	if closedLimit(spec, f) > 0 {
		r.Notes = append(r.Notes, "No other database of the source admits "+who+". The cutover therefore leaves the source read-only and open to one session, "+
			"so that it can be reopened. Keep the application stopped.")
	} else if f.elsewhereErr != nil && needsOtherDatabase {
		r.AddObstacle("an interrupted cutover could not reopen the source, because "+who+" cannot log in to another database ("+f.elsewhereErr.Error()+")",
			"admit it to database postgres or template1")
	}
	for _, name := range slices.Sorted(maps.Keys(s.Unreadable)) {
		r.AddObstacle(who+" cannot read "+pgsql.Pretty(name), f.membershipFix(spec, s.Unreadable[name], name))
	}
	if len(s.RowSecurity) > 0 {
		r.AddObstacle("row-level security hides rows of "+pgsql.ShortList(s.RowSecurity)+" from "+who,
			f.rightFix(spec, "ALTER ROLE "+roles.ImportRole+" BYPASSRLS;"))
	}
	for _, owner := range s.LargeObjectOwners {
		r.AddObstacle(who+" cannot read the large objects of "+pgsql.Pretty(owner), f.membershipFix(spec, owner, ""))
	}
	for _, function := range s.Forbidden {
		if !spec.Offline || !strings.Contains(function, "pg_logical_") {
			r.AddObstacle(who+" may not call "+pgsql.Pretty(function)+", which the cutover needs",
				f.rightFix(spec, "GRANT EXECUTE ON FUNCTION "+function+" TO "+roles.ImportRole+";"))
		}
	}
	if need := 2*spec.Jobs + 3; s.ConnectionLimit >= 0 && s.ConnectionLimit < need {
		r.AddObstacle(fmt.Sprintf("a connection limit of %d on the source's role or database is below the %d that the import may need",
			s.ConnectionLimit, need), "raise it, or lower --jobs")
	}
}

// exemptsWALSenders reports whether replication connections ignore a database's connection limit.
func exemptsWALSenders(version int) bool {
	since, old := map[int]int{13: 19, 14: 16, 15: 11, 16: 7, 17: 3}[version/10000]
	return !old || version%10000 >= since
}

func judgeReplication(r *report.Report, spec state.Spec, f facts) {
	const orOffline = "; or use --offline"
	s := f.source
	decodes := s.WALLevel == "logical" || s.WALLevel == "replica" && s.Version/10000 >= postgres.AutoLogicalMajor
	if !decodes {
		r.AddObstacle("the source has wal_level = "+s.WALLevel, "set wal_level = logical (on RDS, rds.logical_replication = 1) and restart it"+orOffline)
	}
	switch {
	case f.replicationErr != nil && !s.MayReplicate:
		statement := "ALTER ROLE " + roles.ImportRole + " REPLICATION;"
		if len(s.Groups) > 0 {
			statement = "GRANT " + s.Groups[0] + " TO " + roles.ImportRole + ";"
		}
		r.AddObstacle("role "+pgsql.Pretty(s.User)+" may not replicate", strings.TrimSuffix(f.rightFix(spec, statement), ";")+orOffline)
	case pgsession.SQLState(f.replicationErr) == "42601":
		r.AddObstacle("this old minor version rejects SQL on a replication connection", "update the source to a current minor version"+orOffline)
	case f.replicationErr != nil:
		r.AddObstacle("a replication connection failed: "+f.replicationErr.Error(), "connect directly, without a pooler, and check max_wal_senders"+orOffline)
	}
	// The comparison before the cutover takes the second of each.
	if s.FreeSlots < 2 {
		r.AddObstacle(fmt.Sprintf("the source has %d free replication slots, and the import needs 2", s.FreeSlots),
			"raise max_replication_slots, or drop unused slots"+orOffline)
	}
	if s.FreeSenders < 2 {
		r.AddObstacle(fmt.Sprintf("the source has %d free WAL senders, and the import needs 2", s.FreeSenders), "raise max_wal_senders"+orOffline)
	}
	if strings.Contains(s.SynchronousNames, "*") {
		r.AddObstacle("synchronous_standby_names on the source contains *, so its commits could wait for the import", "list the standbys by name"+orOffline)
	}
	if !s.CanCreate {
		r.AddObstacle("role "+pgsql.Pretty(s.User)+" may not create a publication",
			f.rightFix(spec, "GRANT CREATE ON DATABASE "+s.Database+" TO "+roles.ImportRole+";"))
	}
	if len(s.Prepared) > 0 {
		r.AddObstacle("a new slot would wait for the prepared transactions "+pgsql.ShortList(s.Prepared), "finish them with COMMIT PREPARED or ROLLBACK PREPARED")
	}
	if s.SlotCap == "" || s.SlotCap == "-1" {
		r.Notes = append(r.Notes, "The source keeps WAL for the import without a limit. Watch its disk, or set max_slot_wal_keep_size.")
	}
}

// judgeIdentities refuses tables without a replica identity, and names those whose changes apply slowly.
func judgeIdentities(r *report.Report, routes map[catalog.Route][]catalog.Table) {
	var scanned, indexed []string
	for _, t := range routes[catalog.Keyless] {
		o := report.Obstacle{Fix: t.IdentitySQL(), SQL: t.IdentitySQL(),
			Problem: "table " + pgsql.Pretty(t.Name) + " has no replica identity, so the source would reject its updates and deletes once it is published"}
		if t.UniqueIndex == "" {
			o.Fix, scanned = o.Fix+" or add a primary key", append(scanned, t.Name)
		}
		r.Obstacles = append(r.Obstacles, o)
	}
	for _, t := range routes[catalog.Replicated] {
		switch {
		case t.HasKey || t.HasPrimary:
		case t.UniqueIndex != "":
			indexed = append(indexed, t.IdentitySQL())
		default:
			scanned = append(scanned, t.Name)
		}
	}
	const slow = "With REPLICA IDENTITY FULL, each replicated update or delete may scan its table here. "
	if len(indexed) > 0 {
		r.Notes = append(r.Notes, slow+"To avoid that, run this on the source before you start: "+strings.Join(indexed, " "))
	}
	if len(scanned) > 0 {
		r.Notes = append(r.Notes, slow+"Add a primary key to those of these tables that are large and change often: "+pgsql.ShortList(scanned)+".")
	}
}

func judgeTables(r *report.Report, spec state.Spec, f facts) {
	judgeIdentities(r, f.routes)
	for _, t := range slices.Concat(f.routes[catalog.Replicated], f.routes[catalog.Keyless]) {
		if owner, foreign := f.source.Unowned[t.Name]; foreign {
			r.AddObstacle("role "+pgsql.Pretty(f.source.User)+" cannot publish table "+pgsql.Pretty(t.Name)+", which belongs to "+pgsql.Pretty(owner),
				f.membershipFix(spec, owner, t.Name))
		}
	}
	for _, t := range slices.Concat(f.routes[catalog.Replicated], f.routes[catalog.Keyless]) {
		for _, trigger := range slices.Sorted(maps.Keys(t.Triggers)) {
			// The application's own statements must fire it exactly as before.
			until, after := " ENABLE", " ENABLE ALWAYS"
			if t.Triggers[trigger] == "R" {
				until, after = " DISABLE", " ENABLE REPLICA"
			}
			r.AddObstacle("trigger "+pgsql.Pretty(trigger)+" on "+pgsql.Pretty(t.Name)+" is enabled for replicas, so it would fire again for each copied row",
				"ALTER TABLE "+t.Name+until+" TRIGGER "+trigger+"; and"+after+" it here after the cutover; or use --offline")
		}
	}
	var late, ambiguous []string
	for _, t := range f.routes[catalog.Replicated] {
		if keyed := t.HasKey || t.HasPrimary; !keyed && t.LooseEquality {
			ambiguous = append(ambiguous, t.Name)
		}
	}
	r.AddNote("These tables have no key, and types whose equal values can differ, such as 1.0 and 1.00. If two rows differ only in that way, "+
		"replication may change the wrong one, and the cutover then refuses; a primary key or --offline avoids that", ambiguous)
	for _, t := range f.routes[catalog.CopiedAtCutover] {
		late = append(late, t.Name+" ("+units.Bytes(t.Bytes)+")")
	}
	r.AddNote("Logical replication cannot carry these tables, so they are compared and copied while writes are stopped", late)
}

func judgeMembers(r *report.Report, f facts) {
	lacking := map[string][]string{}
	for _, name := range slices.Sorted(maps.Keys(f.members)) {
		m := f.members[name]
		if m.Error != "" {
			r.AddObstacle("member "+name+" cannot be checked: "+m.Error, "bring it back, or remove it with `holdfast cluster leave`")
			continue
		}
		for _, thing := range m.Missing {
			lacking[thing] = append(lacking[thing], name)
		}
		need := f.source.Bytes
		if name == f.self {
			need = max(need, scratchBytes)
		}
		if m.FreeBytes < need {
			r.AddObstacle(fmt.Sprintf("member %s has %s of disk space, and needs about %s", name, units.Bytes(m.FreeBytes), units.Bytes(need)),
				"free or add disk space")
		}
		if m.SourceError != "" {
			r.Notes = append(r.Notes, "Member "+name+" could not continue the import after a failover: "+m.SourceError+".")
		}
	}
	for _, thing := range slices.Sorted(maps.Keys(lacking)) {
		r.AddObstacle(thing+" is missing on "+strings.Join(lacking[thing], ", "), "install it on every member; a new locale needs `holdfast restart --rolling`")
	}
	var updated []string
	for _, name := range slices.Sorted(maps.Keys(f.source.Extensions)) {
		if from, to := f.source.Extensions[name], f.target.Extensions[name]; to != "" && from != to {
			updated = append(updated, name+" "+from+" to "+to)
		}
	}
	r.AddNote("These extensions change to this cluster's default version", updated)
}

// judgeLeftovers recognizes the slots and publications of other imports.
func judgeLeftovers(r *report.Report, f facts) {
	for _, name := range pgsql.Union(f.source.Slots, f.hazards.Publications) {
		switch {
		case !state.IsImportName(name):
		case slices.Contains(f.hazards.ActiveSlots, name):
			r.AddObstacle("another cluster is importing this database through slot "+name, "finish or abort that import first")
		default:
			r.AddObstacle("an earlier import has left "+name+" on the source; a slot of that name retains WAL until the disk is full",
				follow.DropSlotSQL(name)+"; "+follow.DropPublicationSQL(name)+"; in the source database, unless another cluster is still importing it")
		}
	}
}
