package conversion

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/instance/diskspace"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgconf"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgenv"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgname"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgupgrade"
	"github.com/holdfast-db/holdfast/internal/node/instance/postmaster"
	"github.com/holdfast-db/holdfast/internal/node/instance/staging"
	"github.com/holdfast-db/holdfast/internal/node/instance/startcheck"
	"github.com/holdfast-db/holdfast/internal/postgres/undumped"
	"github.com/holdfast-db/holdfast/internal/sys/fileops"
)

func addProblem(c *api.UpgradeVerdict, err error) (failed bool) {
	if err != nil {
		c.Problems = append(c.Problems, err.Error())
	}
	return err != nil
}

// plainPath matches what pg_upgrade passes through a shell unharmed.
var plainPath = regexp.MustCompile(`^[\w@%+=:,./-]+$`)

// PrepareUpgrade checks this member for an upgrade to the programs in bin, and leaves the
// running server alone. The caller must call DiscardConversion before, and after unless it runs
// the result. That is nil if there are problems, or if nothing was rehearsed.
func (up *Upgrader) PrepareUpgrade(ctx context.Context, bin string, rehearse bool) (*Conversion, api.UpgradeVerdict) {
	c := &Conversion{old: up, next: up.Sibling(up.staging.UpgradeDir(), bin, 0)}
	check := api.UpgradeVerdict{From: up.Major}
	err := c.checkPrograms(ctx)
	check.To = c.next.Major
	if addProblem(&check, err) {
		return nil, check
	}
	superuser, err := c.inspect(ctx)
	if addProblem(&check, err) {
		return nil, check
	}
	check.Size = c.from.Size
	if check.Free, err = diskspace.FreeFor(up.DataDir); addProblem(&check, cmp.Or(err, c.checkDisk(check.Free))) || addProblem(&check, c.initdb(ctx, c.next)) {
		return nil, check
	}
	c.checkObjects(&check)
	c.checkLosses(ctx, &check)
	if c.checkSettings(ctx, &check) {
		c.checkExtensions(ctx, &check)
		check.Collations, err = c.collationVersions(ctx)
		addProblem(&check, err)
	}
	if rehearse && len(check.Problems) == 0 {
		c.rehearse(ctx, superuser, &check)
	}
	if len(check.Problems) > 0 || !rehearse {
		return nil, check
	}
	return c, check
}

func (c *Conversion) inspect(ctx context.Context) (*pgx.ConnConfig, error) {
	superuser, err := c.old.inspection(ctx)
	if err == nil {
		c.from, err = pgupgrade.Inspect(ctx, superuser)
	}
	if err != nil {
		return nil, fmt.Errorf("cannot inspect Postgres: %w", err)
	}
	return superuser, nil
}

// Recheck reads the facts again, and returns the obstacles that have appeared during the rehearsal.
func (c *Conversion) Recheck(ctx context.Context) (problems []string) {
	var check api.UpgradeVerdict
	if _, err := c.inspect(ctx); !addProblem(&check, err) {
		c.checkObjects(&check)
	}
	return check.Problems
}

func (c *Conversion) checkPrograms(ctx context.Context) (err error) {
	old, next := c.old, c.next
	for _, name := range []string{"postgres", "initdb", "pg_upgrade", "pg_ctl", "pg_controldata", "pg_resetwal", "pg_dump", "pg_dumpall", "pg_restore", "psql", "vacuumdb", "pg_basebackup", "pg_rewind", "pg_waldump"} {
		if _, err := os.Stat(filepath.Join(next.BinDir, name)); err != nil {
			return fmt.Errorf("%s has no program %s: install the new version's server and client packages on every member, in the same directory", next.BinDir, name)
		}
	}
	if next.Major, next.Minor, err = next.Version(ctx); err != nil {
		return err
	}
	for _, path := range []string{old.RunDir, old.DataDir, old.BinDir, next.BinDir} {
		if !plainPath.MatchString(path) {
			return fmt.Errorf("pg_upgrade passes %q through a shell: use a path without spaces or special characters", path)
		}
	}
	switch {
	case next.Major <= old.Major:
		return fmt.Errorf("%s has PostgreSQL %d, and the cluster runs %d: name the programs of a later major version", next.BinDir, next.Major, old.Major)
	case next.Major == 17 && next.Minor < 6:
		return fmt.Errorf("pg_upgrade of PostgreSQL 17.%d fails with max_slot_wal_keep_size: install 17.6 or later", next.Minor)
	}
	return pgconf.CheckVersion(next.Major, next.Minor)
}

func (c *Conversion) checkDisk(free int64) error {
	if copies := staging.TablespaceCopies(c.old.DataDir, c.next.Major); len(copies) > 0 {
		return fmt.Errorf("a tablespace already has files of PostgreSQL %d in %s: move them away", c.next.Major, fileops.ResolveSymlinks(copies[0]))
	}
	if need := 256<<20 + 6*c.from.CatalogSize; free < need { // a copy of the catalogs, the new ones, their dump and their WAL
		return fmt.Errorf("%d MB are free beside %s, and the upgrade needs %d MB: free disk space", free>>20, c.old.DataDir, need>>20)
	}
	return nil
}

// checkObjects names what pg_upgrade would refuse without naming it, or drop without a word.
func (c *Conversion) checkObjects(check *api.UpgradeVerdict) {
	if !c.from.Primary {
		return
	}
	note := func(into *[]string, names []string, format string) {
		if len(names) > 0 {
			*into = append(*into, fmt.Sprintf(format, strings.Join(names, ", ")))
		}
	}
	note(&check.Problems, c.from.Prepared, "prepared transactions are open (%s): run COMMIT PREPARED or ROLLBACK PREPARED")
	note(&check.Problems, c.from.LogicalSlots, "logical replication slots do not survive the upgrade (%s): let their consumers catch up, drop the slots, and create them again afterwards")
	if c.old.Major < 17 {
		note(&check.Problems, c.from.Subscriptions, "subscriptions lose their position in an upgrade from before version 17 (%s): drop them, and create them again afterwards")
	}
	otherSlots := slices.DeleteFunc(slices.Clone(c.from.PhysicalSlots), func(slot string) bool {
		_, member := pgname.ParseSlot(slot)
		return member || strings.HasPrefix(slot, "holdfast_")
	})
	note(&check.Warnings, otherSlots, "these physical replication slots are dropped, and their standbys need a new base backup: %s")
	for _, d := range c.from.Databases {
		c.checkDatabase(d, check)
	}
	var grants []string
	for _, g := range c.from.RoleGrants {
		if c.next.Major >= 16 && g.Role != "holdfast_rewind" {
			grants = append(grants, g.SQL)
		}
	}
	if len(grants) > 0 {
		check.Warnings = append(check.Warnings, "from version 16 on, CREATEROLE manages only roles on which it has the ADMIN option. "+
			"To keep the present powers, run this afterwards as a superuser: "+strings.Join(grants, "; "))
	}
	if c.old.config.HasArchiveCommand() {
		check.Warnings = append(check.Warnings, "archive_command will get WAL of a new system identifier: prepare its repository, as with `pgbackrest stanza-upgrade`")
	}
}

func (c *Conversion) checkDatabase(d pgupgrade.Database, check *api.UpgradeVerdict) {
	note := func(into *[]string, names []string, format string) {
		if len(names) > 0 {
			*into = append(*into, "in database "+d.Name+", "+fmt.Sprintf(format, strings.Join(names, ", ")))
		}
	}
	objects := map[undumped.Kind][]string{}
	for _, change := range d.Undumped {
		objects[change.Kind] = append(objects[change.Kind], change.Object)
	}
	note(&check.Problems, objects[undumped.Created], "pg_upgrade would drop %s: move each to a schema of your own with ALTER ... SET SCHEMA, or drop it")
	note(&check.Warnings, objects[undumped.Altered], "the upgrade undoes your changes to %s: repeat them afterwards")
	note(&check.Warnings, d.Generated, "these generated columns keep their stored values, though the new version may compute others: %s. "+
		"To compute one again, run UPDATE table SET column = DEFAULT afterwards")
	note(&check.Warnings, d.Checks, "these CHECK constraints order text or fold its case, which the new version may do differently: %s. "+
		"The upgrade does not check their rows again: drop and add each afterwards to do that")
	if c.old.Major < 17 && c.next.Major >= 17 {
		note(&check.Warnings, d.PathUsers, "indexes or materialized views call %s. From version 17 on, REFRESH, REINDEX and ANALYZE fail "+
			"if such a function uses a name without its schema: then run ALTER FUNCTION ... SET search_path = SCHEMA")
	}
}

func (c *Conversion) checkSettings(ctx context.Context, check *api.UpgradeVerdict) (ok bool) {
	own := c.old.config.UserConfig()
	var problems []string
	err := startcheck.NewProbe(c.next, pgconf.NextStart(c.next, own), c.old.postmaster.RunningPID()).ParseAndRun(ctx)
	if err == nil {
		problems, err = startcheck.RunTrial(ctx, c.next, own, true)
	}
	if err != nil {
		problems = append(problems, strings.ReplaceAll(err.Error(), c.next.DataDir, c.old.DataDir))
	}
	for _, p := range problems {
		addProblem(check, fmt.Errorf("the settings do not work with PostgreSQL %d: %s. Change them with `holdfast config set` or `unset`, or where they are set", c.next.Major, strings.TrimSuffix(p, ".")))
	}
	return len(problems) == 0
}

// checkExtensions asks the new version for every extension and library in use. pg_upgrade checks
// only libraries, and only on the primary.
func (c *Conversion) checkExtensions(ctx context.Context, check *api.UpgradeVerdict) {
	available, err := c.askNew(ctx, "SELECT name, default_version FROM pg_available_extensions")
	if addProblem(check, err) {
		return
	}
	missing := false
	for _, x := range c.from.Extensions {
		if version, ok := available[x.Name]; !ok {
			missing = addProblem(check, fmt.Errorf("database %s uses the extension %s, which PostgreSQL %d lacks: install it, or drop it", x.Database, x.Name, c.next.Major))
		} else if version != x.Version && c.from.Primary {
			text := fmt.Sprintf("afterwards, run ALTER EXTENSION %s UPDATE in database %s (%s to %s)", pgx.Identifier{x.Name}.Sanitize(), x.Database, x.Version, version)
			if len(x.Granted) > 0 {
				text += ". That may reset the privileges that you have changed on " + someOf(x.Granted) + ", so check them then"
			}
			check.Warnings = append(check.Warnings, text)
		}
	}
	if missing {
		return
	}
	if err := c.load(ctx, c.from.Libraries); err != nil {
		addProblem(check, fmt.Errorf("PostgreSQL %d cannot load a library that functions use: %w: install it, or drop them", c.next.Major, err))
	}
	if c.from.Primary { // the rehearsal names the role
		return
	}
	if err := c.load(ctx, c.from.Preloads); err != nil {
		addProblem(check, fmt.Errorf("PostgreSQL %d cannot load a library that a role or a database preloads: %w: install it, or reset that setting", c.next.Major, err))
	}
}

// askNew runs a query of names and values on the empty new directory.
func (c *Conversion) askNew(ctx context.Context, sql string) (map[string]string, error) {
	file := filepath.Join(c.next.DataDir, "holdfast.answer")
	defer func() { _ = os.Remove(file) }()
	if err := postmaster.SingleUserIn(ctx, c.next, "postgres", "COPY ("+sql+") TO '"+file+"'\n"); err != nil {
		return nil, err
	}
	text, err := c.next.ReadAsPostgres(file)
	values := map[string]string{}
	for line := range strings.Lines(string(text)) {
		name, value, _ := strings.Cut(strings.TrimSpace(line), "\t")
		values[name] = value
	}
	return values, err
}

// collationVersions returns the highest version that initdb has recorded for each provider in use.
func (c *Conversion) collationVersions(ctx context.Context) (map[string]string, error) {
	if len(c.from.Collations) == 0 {
		return nil, nil
	}
	recorded, err := c.askNew(ctx, "SELECT CASE collprovider WHEN 'i' THEN 'ICU' ELSE 'libc' END, max(collversion) FROM pg_collation WHERE collprovider IN ('i', 'c') AND collversion <> '' GROUP BY 1")
	versions := map[string]string{}
	for _, u := range c.from.Collations {
		versions[u.Provider] = cmp.Or(recorded[u.Provider], "none")
	}
	return versions, err
}

// load loads libraries into the new version.
func (c *Conversion) load(ctx context.Context, libraries []string) error {
	if len(libraries) == 0 {
		return nil
	}
	var sql strings.Builder
	for _, library := range libraries {
		sql.WriteString("LOAD " + pgupgrade.Literal(library) + "\n")
	}
	if err := postmaster.SingleUserIn(ctx, c.next, "postgres", sql.String()); err != nil {
		return errors.New(pgenv.LastLines(err.Error(), 1))
	}
	return nil
}

// someOf lists the first few names.
func someOf(names []string) string {
	const shown = 5
	if len(names) > shown {
		return fmt.Sprintf("%s and %d more", strings.Join(names[:shown], ", "), len(names)-shown)
	}
	return strings.Join(names, ", ")
}
