package archive_test

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"golang.org/x/sync/errgroup"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/archive/basebackup"
	"github.com/holdfast-db/holdfast/internal/archive/restore"
	"github.com/holdfast-db/holdfast/internal/archive/ship"
	"github.com/holdfast-db/holdfast/internal/cli"
	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/infra/bucket/buckettest"
	"github.com/holdfast-db/holdfast/internal/postgres"
	"github.com/holdfast-db/holdfast/internal/postgres/localpg"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
	"github.com/holdfast-db/holdfast/internal/testutil/pgtest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func equal[T comparable](t testing.TB, what string, got, want T) {
	t.Helper()
	if got != want {
		t.Errorf("%s: got %v, want %v", what, got, want)
	}
}

func wantError(t testing.TB, got, want error) {
	t.Helper()
	if !errors.Is(got, want) {
		t.Errorf("got error %v, want %v", got, want)
	}
}

func eventually(t testing.TB, what string, ok func() bool) {
	t.Helper()
	for deadline := time.Now().Add(30 * time.Second); !ok(); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("timed out waiting until %s", what)
		}
	}
}

// site is an archive and a directory for servers.
type site struct {
	t       testing.TB
	install localpg.Install
	dir     string
	options archive.Options
	store   *archive.Archive
	faults  *buckettest.Faulty
	gzip    bool // for full backups
}

func newSite(t testing.TB) *site {
	return newSiteWith(t, os.Getenv("HOLDFAST_PG_BINDIR"), testenv.Memory(t))
}

func newSiteWith(t testing.TB, bin, dir string) *site {
	bin, err := postgres.FindBinDir(bin)
	if err != nil || testing.Short() {
		t.Skip("needs PostgreSQL")
	}
	s := &site{t: t, dir: dir}
	s.install, err = localpg.Find(t.Context(), bin, 0, "")
	check(t, cmp.Or(err, os.Chmod(dir, 0o777)))
	if !s.install.CanWrite(t.Context(), dir) { // t.TempDir has a private parent
		check(t, os.Chmod(filepath.Dir(dir), 0o755))
	}
	s.use(archive.Options{Options: bucket.Options{URL: "file://" + s.mkdir()}})
	return s
}

func (s *site) use(o archive.Options) {
	a, err := archive.Open(s.t.Context(), o, "shop")
	check(s.t, err)
	s.options, s.store, s.faults = o, a, &buckettest.Faulty{Bucket: a.Bucket}
	a.Bucket = s.faults
}

// sub runs a subtest on a copy of the directory archive.
func (s *site) sub(name string, test func(*testing.T, *site)) {
	s.t.(*testing.T).Run(name, func(t *testing.T) {
		c, o := *s, s.options
		c.t = t
		dir := c.newPath()
		// A running shipper renames its uploads and deletes tails, so a listed file may be gone.
		eventually(t, "no file vanishes during the copy", func() bool {
			check(t, os.RemoveAll(dir))
			err := os.CopyFS(dir, os.DirFS(o.Directory()))
			if !errors.Is(err, os.ErrNotExist) {
				check(t, err)
			}
			return err == nil
		})
		o.URL = "file://" + dir
		c.use(o)
		test(t, &c)
	})
}

func (s *site) newPath() string {
	dir := filepath.Join(s.dir, rand.Text()[:6])
	s.t.Cleanup(func() { _ = os.RemoveAll(dir) })
	return dir
}

func (s *site) mkdir() string {
	dir := s.newPath()
	s.run("/bin/mkdir", dir)
	return dir
}

func (s *site) run(program string, args ...string) string {
	s.t.Helper()
	out, err := localpg.Output(s.install.Command(context.Background(), "/", program, args...))
	check(s.t, err)
	return out
}

func (s *site) keys(prefix string) []string { return buckettest.Keys(s.t, s.faults.Bucket, prefix) }

func (s *site) catalog() *archive.Catalog {
	s.t.Helper()
	c, err := s.store.Load(s.t.Context(), 0)
	check(s.t, err)
	return c
}

// holdfast runs a command line and checks its exit code and a part of its output.
func (s *site) holdfast(code int, text string, args ...string) string {
	s.t.Helper()
	if o := s.options; args[0] != "branch" || args[1] == "create" {
		args = append(args, "--from", o.URL+"/shop", "--endpoint", o.Endpoint, "--credentials-file", o.CredentialsFile, "--age-identity-file", o.AgeIdentityFile)
	}
	var out, errs strings.Builder
	env := map[string]string{"HOLDFAST_PG_BINDIR": s.install.BinDir, "HOLDFAST_BRANCHES": s.dir + "/branches"}
	got := cli.Run(context.Background(), command.Env{Args: args, Stdout: &out, Stderr: &errs, Getenv: func(name string) string { return env[name] }})
	if got != code || !strings.Contains(errs.String()+out.String(), text) {
		s.t.Fatalf("holdfast %q: exit %d, want %d and %q:\n%s%s", args, got, code, text, &errs, &out)
	}
	return out.String()
}

func (s *site) verify(code int, text string, flags ...string) {
	s.t.Helper()
	scratch := s.mkdir()
	s.holdfast(code, text, append([]string{"backup", "verify", "--scratch", scratch}, flags...)...)
	check(s.t, os.Remove(scratch)) // it is empty again
}

// restores checks that a restore gives exactly these ledger entries.
func (s *site) restores(want string, flags ...string) {
	s.t.Helper()
	r := s.restored(flags...)
	equal(s.t, fmt.Sprint("ledger after restore ", flags), r.ledger(), want)
	r.Kill()
	check(s.t, os.RemoveAll(r.Data))
}

func (s *site) restored(flags ...string) *server {
	s.t.Helper()
	dir := s.newPath()
	s.holdfast(0, "Restored", append([]string{"restore", "--to", dir}, flags...)...)
	if !strings.Contains(s.run("pg_controldata", dir), " shut down\n") {
		s.t.Error("the restored directory is not shut down")
	}
	return s.start(dir)
}

// restoreFails checks the error, and that nothing is left.
func (s *site) restoreFails(code int, text string, flags ...string) {
	s.t.Helper()
	parent := s.mkdir()
	s.holdfast(code, text, append([]string{"restore", "--to", parent + "/new/data"}, flags...)...)
	check(s.t, os.Remove(parent))
}

// server is a running PostgreSQL, and the Source of its shipper.
type server struct {
	*site
	*pgtest.Server
	mu   sync.Mutex
	conn *pgconn.PgConn

	quorum       atomic.Uint64          // if not 0, the quorum holds no WAL beyond it
	beforePoll   atomic.Pointer[func()] // runs once
	shipper      *ship.Shipper
	stopShipping func()
}

var initdbOptions = []string{"-E", "UTF8", "-k", "-N", "--wal-segsize=1"}

func (s *site) newServer(dir string) *pgtest.Server {
	pg := pgtest.New(s.t, s.install.BinDir)
	pg.Data, pg.User = dir, "postgres"
	return pg
}

// initdb starts a new server. All such servers have the same system identifier.
func (s *site) initdb(conf ...string) *server {
	dir := s.newPath()
	s.newServer(dir).InitFromTemplate(initdbOptions...)
	s.configure(dir, append([]string{"shared_buffers=16MB", "max_wal_size=1GB", "min_wal_size=2MB", "wal_keep_size=1GB", "autovacuum=off", "wal_retrieve_retry_interval=50"}, conf...)...)
	p := s.start(dir)
	p.sql("CREATE TABLE ledger (id serial PRIMARY KEY, entry text)", "CREATE TABLE filler (x text)")
	return p
}

// otherCluster starts a new server with a system identifier of its own.
func (s *site) otherCluster() *server {
	dir := s.newPath()
	s.newServer(dir).Init(initdbOptions...)
	return s.start(dir)
}

func (s *site) configure(dir string, lines ...string) {
	text, err := os.ReadFile(dir + "/postgresql.conf")
	check(s.t, cmp.Or(err, os.WriteFile(dir+"/postgresql.conf", append(text, strings.Join(lines, "\n")+"\n"...), 0o600)))
}

func (s *site) start(dir string) *server {
	s.t.Helper()
	p := &server{site: s, Server: s.newServer(dir)}
	p.Start()
	var err error
	p.conn, err = pgconn.Connect(s.t.Context(), p.DSN())
	check(s.t, err)
	return p
}

func (p *server) query(sql string) (value string, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	results, err := p.conn.Exec(context.Background(), sql).ReadAll()
	for _, r := range results {
		if len(r.Rows) > 0 {
			value = string(r.Rows[0][0])
		}
	}
	return value, err
}

// sql runs statements and returns the last one's value.
func (p *server) sql(statements ...string) (value string) {
	p.t.Helper()
	for _, statement := range statements {
		var err error
		value, err = p.query(statement)
		check(p.t, err)
	}
	return value
}

func (p *server) write(entry string) (xid string) {
	return p.sql("INSERT INTO ledger (entry) VALUES ('" + entry + "') RETURNING txid_current()")
}

func (p *server) ledger() string {
	return p.sql("SELECT string_agg(entry, '' ORDER BY id) FROM ledger")
}

// fill writes about this much WAL.
func (p *server) fill(kilobytes int) {
	p.sql(fmt.Sprintf("INSERT INTO filler SELECT repeat('x', 970) FROM generate_series(1, %d)", kilobytes))
}

// removeWAL runs checkpoints without wal_keep_size until pg_wal lacks the segment.
func (p *server) removeWAL(segment string) {
	p.t.Helper()
	p.sql("ALTER SYSTEM SET wal_keep_size = 0", "SELECT pg_reload_conf()")
	eventually(p.t, "a checkpoint removes the segment", func() bool { // the checkpointer reloads in its own time
		return p.sql("CHECKPOINT", "SELECT count(*) FROM pg_ls_waldir() WHERE name = '"+segment+"'") == "0"
	})
	p.sql("ALTER SYSTEM RESET wal_keep_size", "SELECT pg_reload_conf()")
}

func (p *server) lsn() xlog.LSN {
	l, err := wal.ParseLSN(p.sql("SELECT pg_current_wal_flush_lsn()"))
	check(p.t, err)
	return l
}

func (p *server) DurableLSN(context.Context) (xlog.LSN, error) {
	if hook := p.beforePoll.Swap(nil); hook != nil {
		(*hook)()
	}
	text, err := p.query("SELECT pg_current_wal_flush_lsn()")
	l, _ := wal.ParseLSN(text)
	return cmp.Or(xlog.LSN(p.quorum.Load()), l), err
}

func (p *server) SwitchWAL(context.Context) error {
	_, err := p.query("SELECT pg_switch_wal()")
	return err
}

func (p *server) startShipping(cfg ship.Config) *server {
	_, err := fmt.Sscanf(p.sql("SELECT concat_ws(' ', system_identifier, pg_size_bytes(current_setting('wal_segment_size')), pg_walfile_name(pg_current_wal_lsn())) FROM pg_control_system()"),
		"%d %d %8X", &cfg.Identity.SystemID, &cfg.Identity.SegmentSize, &cfg.Timeline)
	check(p.t, err)
	cfg.Archive, cfg.Source, cfg.WALDir, cfg.Epoch = p.store, p, p.Data+"/pg_wal", uint64(cfg.Timeline)
	cfg.Interval, cfg.Log = cmp.Or(cfg.Interval, 20*time.Millisecond), slog.New(slog.NewTextHandler(p.t.Output(), nil))
	p.shipper = ship.New(cfg)
	ctx, cancel := context.WithCancel(context.Background())
	var g errgroup.Group
	g.Go(func() error { return p.shipper.Run(ctx) })
	p.stopShipping = func() { cancel(); check(p.t, g.Wait()) }
	p.t.Cleanup(p.stopShipping)
	return p
}

// shipped waits, without a Flush, until all WAL so far is stored.
func (p *server) shipped() {
	p.t.Helper()
	end := p.lsn()
	eventually(p.t, "the WAL is stored", func() bool { st := p.shipper.Status(); return st.Stored >= end && st.Archived >= end.Floor(1<<20) })
}

func (p *server) tryBackup(o basebackup.Options) (archive.Backup, error) {
	var err error
	o.Login, err = pgx.ParseConfig(p.DSN())
	check(p.t, err)
	o.Gzip, o.PartSize, o.WALTimeout = p.gzip, 10<<20, cmp.Or(o.WALTimeout, 30*time.Second)
	return basebackup.Create(p.t.Context(), p.store, o)
}

func (p *server) backup(primary *server) archive.Backup {
	p.t.Helper()
	b, err := p.tryBackup(basebackup.Options{SwitchWAL: primary.SwitchWAL})
	check(p.t, err)
	return b
}

// seedStandby makes a standby of p from the archive.
func (p *server) seedStandby() *server {
	p.t.Helper()
	r, err := restore.Seed(p.t.Context(), p.store, restore.Options{Dir: p.newPath(), BinDir: p.install.BinDir})
	check(p.t, err)
	p.configure(r.Dir, "primary_conninfo='"+p.DSN()+"'")
	return p.start(r.Dir)
}

func (p *server) catchUp(primary *server) {
	end := primary.lsn()
	eventually(p.t, "the standby catches up", func() bool { return p.sql("SELECT pg_last_wal_replay_lsn() >= '"+end.String()+"'") == "t" })
}

// promote skips timeline numbers as the agent does.
func (p *server) promote(skip ...xlog.Timeline) {
	for _, t := range skip {
		check(p.t, os.WriteFile(p.Data+"/pg_wal/"+wal.HistoryName(t), xlog.History{}.File(t), 0o644))
	}
	p.sql("SELECT pg_promote()")
}

var errOutage = errors.New("injected outage")

// fail makes one kind of request fail for keys that contain part.
func (s *site) fail(kind buckettest.Op, part string) {
	s.faults.SetHook(func(op buckettest.Op, key string) error {
		if op == kind && strings.Contains(key, part) {
			return errOutage
		}
		return nil
	})
}
