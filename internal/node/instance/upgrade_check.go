package instance

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/node/instance/proc"
	"github.com/holdfast-db/holdfast/internal/postgres"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// UpgradeCheck is one member's verdict on a major upgrade.
type UpgradeCheck struct {
	From     int      `json:"from"`
	To       int      `json:"to"`
	Problems []string `json:"problems,omitempty"`
	Warnings []string `json:"warnings,omitempty"`

	Size int64 `json:"size_bytes"` // of its databases
	Free int64 `json:"free_bytes"` // beside its data directory
}

// FitsTwice reports whether a clone fits beside the old data directory.
func (c UpgradeCheck) FitsTwice() bool { return c.Free > c.Size+max(256<<20, c.Size/20) }

func (c *UpgradeCheck) add(err error) (failed bool) {
	if err != nil {
		c.Problems = append(c.Problems, err.Error())
	}
	return err != nil
}

// upgradeFacts is what an upgrade needs to know from the running server.
type upgradeFacts struct {
	primary, columnVersions  bool
	installUser              string
	encoding, collate, ctype string
	provider, locale         string
	size, catalogSize        int64
	prepared, logicalSlots   []string
	subscriptions            []string
	otherSlots               []string
	extensions               []extension
	libraries                []string
}

type extension struct{ Database, Name, Version string }

func (f upgradeFacts) localeOptions(major int) []string {
	args := []string{"-E", f.encoding, "--locale=C", "--lc-collate=" + f.collate, "--lc-ctype=" + f.ctype}
	switch {
	case f.provider == "i":
		args = append(args, "--locale-provider=icu", "--icu-locale="+f.locale)
	case f.provider == "b" && major >= 17:
		args = append(args, "--locale-provider=builtin", "--builtin-locale="+f.locale)
	}
	return args
}

const upgradeFactsSQL = `SELECT NOT pg_is_in_recovery(), pg_get_userbyid(10)::text, pg_encoding_to_char(encoding)::text, datcollate::text, datctype::text,
	coalesce(j->>'datlocprovider', 'c'), coalesce(j->>'datlocale', j->>'daticulocale', ''),
	(SELECT sum(pg_database_size(oid))::bigint FROM pg_database),
	ARRAY(SELECT gid FROM pg_prepared_xacts), ARRAY(SELECT slot_name::text FROM pg_replication_slots WHERE slot_type = 'logical'),
	ARRAY(SELECT subname::text FROM pg_subscription), ARRAY(SELECT slot_name::text FROM pg_replication_slots WHERE slot_type = 'physical' AND NOT temporary),
	ARRAY(SELECT datname::text FROM pg_database WHERE datallowconn AND datconnlimit <> -2 ORDER BY 1)
FROM pg_database d, to_jsonb(d) j WHERE datname = 'template0'`

const databaseFactsSQL = `SELECT ARRAY(SELECT extname::text FROM pg_extension ORDER BY oid), ARRAY(SELECT extversion FROM pg_extension ORDER BY oid),
	ARRAY(SELECT DISTINCT probin FROM pg_proc p JOIN pg_language l ON l.oid = prolang WHERE lanname = 'c' AND p.oid >= 16384 AND probin IS NOT NULL),
	(SELECT sum(pg_total_relation_size(oid))::bigint FROM pg_class WHERE relnamespace = 'pg_catalog'::regnamespace AND relkind = 'r' AND NOT relisshared AND relname <> 'pg_largeobject'),
	` + postgres.HasColumnVersionsSQL

func (i *Instance) upgradeFacts(ctx context.Context) (f upgradeFacts, err error) {
	c, err := i.Connect(ctx)
	if err != nil {
		return f, err
	}
	defer closeConn(c)
	var databases []string
	if err := c.QueryRow(ctx, upgradeFactsSQL).Scan(&f.primary, &f.installUser, &f.encoding, &f.collate, &f.ctype, &f.provider, &f.locale,
		&f.size, &f.prepared, &f.logicalSlots, &f.subscriptions, &f.otherSlots, &databases); err != nil {
		return f, err
	}
	f.otherSlots = slices.DeleteFunc(f.otherSlots, func(slot string) bool {
		_, member := ParseSlot(slot)
		return member || strings.HasPrefix(slot, "holdfast_")
	})
	for _, database := range databases {
		cfg := c.Config()
		cfg.Database, cfg.RuntimeParams["lock_timeout"] = database, "10s"
		cfg.RuntimeParams["application_name"] = inspectApplication
		if err := f.addDatabase(ctx, cfg); err != nil {
			return f, fmt.Errorf("database %s: %w", database, err)
		}
	}
	return f, nil
}

func (f *upgradeFacts) addDatabase(ctx context.Context, cfg *pgx.ConnConfig) error {
	c, err := pgx.ConnectConfig(ctx, cfg)
	if err != nil {
		return err
	}
	defer closeConn(c)
	var names, versions, libraries []string
	var catalog int64
	var columnVersions bool
	err = c.QueryRow(ctx, databaseFactsSQL).Scan(&names, &versions, &libraries, &catalog, &columnVersions)
	f.columnVersions = f.columnVersions || columnVersions
	for n, name := range names {
		f.extensions = append(f.extensions, extension{cfg.Database, name, versions[n]})
	}
	f.libraries, f.catalogSize = slices.Compact(slices.Sorted(slices.Values(append(f.libraries, libraries...)))), f.catalogSize+catalog
	return err
}

// plainPath matches what pg_upgrade passes through a shell unharmed.
var plainPath = regexp.MustCompile(`^[\w@%+=:,./-]+$`)

// PrepareUpgrade checks this member for an upgrade to the programs in bin, and leaves the
// running server alone. The caller must call DiscardConversion before, and after unless it runs
// the result. That is nil if there are problems.
func (i *Instance) PrepareUpgrade(ctx context.Context, bin string) (*Conversion, UpgradeCheck) {
	cfg := i.cfg
	cfg.BinDir, cfg.DataDir, cfg.Major = bin, i.upgradeDir(), 0
	c := &Conversion{old: i, next: &env{cfg: cfg, log: i.log, user: i.user, ctx: i.ctx}}
	check := UpgradeCheck{From: i.major}
	err := c.checkPrograms(ctx)
	if check.To = c.next.major; check.add(err) {
		return nil, check
	}
	if c.from, err = i.upgradeFacts(ctx); err != nil {
		check.add(fmt.Errorf("cannot inspect Postgres: %w", err))
		return nil, check
	}
	check.Size = c.from.size
	if check.Free, err = freeSpaceFor(i.cfg.DataDir); check.add(cmp.Or(err, c.checkDisk(check.Free))) || check.add(c.initdb(ctx)) {
		return nil, check
	}
	c.checkObjects(&check)
	check.add(c.checkMinor(ctx))
	if c.checkSettings(ctx, &check) {
		c.checkExtensions(ctx, &check)
	}
	if c.from.primary && len(check.Problems) == 0 {
		check.add(c.checkLive(ctx))
	}
	if len(check.Problems) > 0 {
		return nil, check
	}
	return c, check
}

func (c *Conversion) checkPrograms(ctx context.Context) (err error) {
	old, next := c.old, c.next
	for _, name := range []string{"postgres", "initdb", "pg_upgrade", "pg_ctl", "pg_controldata", "pg_resetwal", "pg_dump", "pg_dumpall", "pg_restore", "psql", "vacuumdb", "pg_basebackup", "pg_rewind", "pg_waldump"} {
		if _, err := os.Stat(filepath.Join(next.cfg.BinDir, name)); err != nil {
			return fmt.Errorf("%s has no program %s: install the new version's server and client packages on every member, in the same directory", next.cfg.BinDir, name)
		}
	}
	if next.major, next.minor, err = next.version(ctx); err != nil {
		return err
	}
	for _, path := range []string{old.cfg.RunDir, old.cfg.DataDir, old.cfg.BinDir, next.cfg.BinDir} {
		if !plainPath.MatchString(path) {
			return fmt.Errorf("pg_upgrade passes %q through a shell: use a path without spaces or special characters", path)
		}
	}
	switch {
	case next.major <= old.major:
		return fmt.Errorf("%s has PostgreSQL %d, and the cluster runs %d: name the programs of a later major version", next.cfg.BinDir, next.major, old.major)
	case next.major == 17 && next.minor < 6:
		return fmt.Errorf("pg_upgrade of PostgreSQL 17.%d fails with max_slot_wal_keep_size: install 17.6 or later", next.minor)
	}
	return CheckVersion(next.major, next.minor)
}

func (c *Conversion) checkDisk(free int64) error {
	if copies := tablespaceCopies(c.old.cfg.DataDir, c.next.major); len(copies) > 0 {
		return fmt.Errorf("a tablespace already has files of PostgreSQL %d in %s: move them away", c.next.major, resolveSymlinks(copies[0]))
	}
	if need := 256<<20 + 3*c.from.catalogSize; free < need { // new catalogs, their dump and their WAL
		return fmt.Errorf("%d MB are free beside %s, and the upgrade needs %d MB: free disk space", free>>20, c.old.cfg.DataDir, need>>20)
	}
	return nil
}

// checkMinor finds a failure that pg_upgrade --check misses, because it restores no schema.
func (c *Conversion) checkMinor(ctx context.Context) error {
	if !c.from.columnVersions {
		return nil
	}
	// initdb has just written the configuration, so only an unknown name can fail.
	if _, err := c.next.effectiveSetting(ctx, postgres.ColumnVersionSetting); err == nil || ctx.Err() != nil {
		return ctx.Err()
	}
	return fmt.Errorf("PostgreSQL %d.%d is too old to restore this cluster's tables (pg_attver): install the newest minor release of version %[1]d", c.next.major, c.next.minor)
}

// checkObjects names what pg_upgrade would refuse only after the stop, or drop without a word.
func (c *Conversion) checkObjects(check *UpgradeCheck) {
	if !c.from.primary {
		return
	}
	note := func(into *[]string, names []string, format string) {
		if len(names) > 0 {
			*into = append(*into, fmt.Sprintf(format, strings.Join(names, ", ")))
		}
	}
	note(&check.Problems, c.from.prepared, "prepared transactions are open (%s): run COMMIT PREPARED or ROLLBACK PREPARED")
	note(&check.Problems, c.from.logicalSlots, "logical replication slots do not survive the upgrade (%s): let their consumers catch up, drop the slots, and create them again afterwards")
	if c.old.major < 17 {
		note(&check.Problems, c.from.subscriptions, "subscriptions lose their position in an upgrade from before version 17 (%s): drop them, and create them again afterwards")
	}
	note(&check.Warnings, c.from.otherSlots, "these physical replication slots are dropped, and their standbys need a new base backup: %s")
	if c.old.HasArchiveCommand() {
		check.Warnings = append(check.Warnings, "archive_command will get WAL of a new system identifier: prepare its repository, as with `pgbackrest stanza-upgrade`")
	}
}

func (c *Conversion) checkSettings(ctx context.Context, check *UpgradeCheck) (ok bool) {
	own, running := c.old.config.userConfig(), 0
	if s := c.old.postmaster.current(); s != nil {
		running = s.PID
	}
	var problems []string
	err := startProbe{env: c.next, conf: c.next.nextStart(own), running: running}.parseAndRun(ctx)
	if err == nil {
		problems, err = trialServer{env: c.next, own: own, probed: true}.run(ctx)
	}
	if err != nil {
		problems = append(problems, strings.ReplaceAll(err.Error(), c.next.cfg.DataDir, c.old.cfg.DataDir))
	}
	for _, p := range problems {
		check.add(fmt.Errorf("the settings do not work with PostgreSQL %d: %s. Change them with `holdfast config set` or `unset`, or where they are set", c.next.major, strings.TrimSuffix(p, ".")))
	}
	return len(problems) == 0
}

// checkExtensions asks the new version for every extension and library in use. pg_upgrade checks
// only libraries, and only on the primary.
func (c *Conversion) checkExtensions(ctx context.Context, check *UpgradeCheck) {
	list := filepath.Join(c.next.cfg.DataDir, "holdfast.extensions")
	defer func() { _ = os.Remove(list) }()
	if check.add(c.next.singleUserIn(ctx, "postgres", "COPY (SELECT name, default_version FROM pg_available_extensions) TO '"+list+"'\n")) {
		return
	}
	text, err := c.next.readAsPostgres(list)
	available := map[string]string{}
	for line := range strings.Lines(string(text)) {
		name, version, _ := strings.Cut(strings.TrimSpace(line), "\t")
		available[name] = version
	}
	missing := check.add(err)
	for _, x := range c.from.extensions {
		if version, ok := available[x.Name]; !ok {
			missing = check.add(fmt.Errorf("database %s uses the extension %s, which PostgreSQL %d lacks: install it, or drop it", x.Database, x.Name, c.next.major))
		} else if version != x.Version && c.from.primary {
			check.Warnings = append(check.Warnings, fmt.Sprintf("afterwards, run ALTER EXTENSION %s UPDATE in database %s (%s to %s)", pgx.Identifier{x.Name}.Sanitize(), x.Database, x.Version, version))
		}
	}
	var load strings.Builder
	for _, library := range c.from.libraries {
		load.WriteString("LOAD E'" + strings.NewReplacer(`\`, `\\`, "'", `\'`, "\n", `\n`).Replace(library) + "'\n")
	}
	if missing || load.Len() == 0 {
		return
	}
	if err := c.next.singleUserIn(ctx, "postgres", load.String()); err != nil {
		check.add(fmt.Errorf("PostgreSQL %d cannot load a library that functions use: %s: install it, or drop them", c.next.major, lastLines(err.Error(), 1)))
	}
}

// checkLive runs pg_upgrade --check, which must log in as the role that initdb created.
func (c *Conversion) checkLive(ctx context.Context) (err error) {
	name := c.from.installUser
	if strings.ContainsAny(name, "\"\n") {
		return fmt.Errorf("the bootstrap superuser's name %s cannot be used in pg_hba.conf: rename the role", strconv.Quote(name))
	}
	defer func() { err = errors.Join(err, c.old.admitInstallUser(context.WithoutCancel(ctx), "")) }()
	if err := c.old.admitInstallUser(ctx, name); err != nil {
		return err
	}
	return c.pgUpgrade(ctx, true)
}

// admitInstallUser lets root and the Postgres user log in as name over the socket, until it is
// called with "".
func (i *Instance) admitInstallUser(ctx context.Context, name string) error {
	i.config.installUser.Store(&name)
	s := i.postmaster.current()
	if s == nil {
		return nil
	}
	if err := cmp.Or(i.access.refreshRules(), proc.Signal(s.Process, syscall.SIGHUP)); err != nil || name == "" {
		return err
	}
	c, err := i.Connect(ctx)
	if err != nil {
		return err
	}
	defer closeConn(c)
	cfg := c.Config()
	cfg.User, cfg.RuntimeParams = name, nil
	return wait.Retry(ctx, 5*time.Second, 20*time.Millisecond, func() error {
		c, err := pgx.ConnectConfig(ctx, cfg)
		if err != nil {
			return fmt.Errorf("pg_upgrade must log in as %s: %w", name, connectCause(err))
		}
		closeConn(c)
		return nil
	})
}
