// Package dumptoc dumps a database with pg_dump, and restores chosen entries of the dump. It tells the
// entries that may evaluate an ordinary role's code from those that need a superuser.
package dumptoc

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/postgres/localpg"
	"github.com/holdfast-db/holdfast/internal/postgres/pgsession"
	"github.com/holdfast-db/holdfast/internal/sys/childproc"
	"github.com/holdfast-db/holdfast/internal/sys/priority"
	"github.com/holdfast-db/holdfast/internal/sys/tailbuf"
)

// An Entry is a line of pg_restore --list.
type Entry struct {
	ID           int
	Catalog, OID uint32 // 0 for what is no object, such as privileges and comments
	Title        string // the kind, the schema and the name, as in "INDEX public orders_pkey"
	Owner        string // may be empty
	Needs        []int  // the IDs of the entries that it depends on
	AfterData    bool

	// Privileged entries need a superuser, and evaluate no code of other roles.
	Privileged bool
}

// Is reports whether the entry is of one of these kinds, or of one that begins so.
func (e Entry) Is(kinds ...string) bool {
	return slices.ContainsFunc(kinds, func(kind string) bool { return strings.HasPrefix(e.Title, kind+" ") })
}

// Key identifies the entry across dumps of one database. A renamed object keeps it.
func (e Entry) Key() string {
	if e.Catalog == 0 {
		return e.Title
	}
	kind, _, _ := strings.Cut(e.Title, " ")
	return fmt.Sprint(e.Catalog, " ", e.OID, " ", kind)
}

// inert are the kinds that evaluate nothing.
var inert = []string{"ACL", "DEFAULT ACL", "COMMENT", "SECURITY LABEL", "SCHEMA", "EXTENSION", "PUBLICATION", "SUBSCRIPTION", "SERVER", "USER MAPPING"}

// Dump is a file in pg_dump's custom format.
type Dump struct {
	Entries []Entry // in the order of a restore

	install localpg.Install
	file    string
}

// Server is how PostgreSQL's programs reach a server.
type Server struct {
	Install   localpg.Install
	SocketDir string // has the socket of port 5432
}

func (s Server) command(ctx context.Context, program, role, database string, settings pgsession.Settings, args ...string) *exec.Cmd {
	cmd := s.Install.Command(ctx, "/", program, args...)
	cmd.Env = append(cmd.Env, "PGHOST="+s.SocketDir, "PGPORT=5432", "PGUSER="+role, "PGDATABASE="+database, "PGOPTIONS="+settings.Options())
	return cmd
}

// Create dumps the database of admin, a superuser's session on s, to a file that the server's user can write.
func Create(ctx context.Context, s Server, admin *pgx.Conn, file string, args ...string) (*Dump, error) {
	superusers := map[string]bool{}
	var role string
	var isSuper bool
	rows, _ := admin.Query(ctx, "SELECT rolname::text, rolsuper FROM pg_roles") // ForEachRow returns the error
	_, err := pgx.ForEachRow(rows, []any{&role, &isSuper}, func() error {
		superusers[role] = isSuper
		return nil
	})
	if err != nil {
		return nil, fmt.Errorf("list the roles: %w", err)
	}
	login := admin.Config()
	args = append([]string{"--format=custom", "--encoding=UTF8", "--file=" + file}, args...)
	if _, err := output(s.command(ctx, "pg_dump", login.User, login.Database, pgsession.Superuser(s.Install.Major()), args...)); err != nil {
		return nil, err
	}
	d := &Dump{install: s.Install, file: file}
	all, err := d.run(ctx, "--list", "--verbose")
	if err != nil {
		return nil, err
	}
	late, err := d.run(ctx, "--list", "--section=post-data")
	if err != nil {
		return nil, err
	}
	afterData := map[int]bool{}
	for _, e := range Parse(late, superusers) {
		afterData[e.ID] = true
	}
	d.Entries = slices.DeleteFunc(Parse(all, superusers), func(e Entry) bool { return e.Is("ENCODING", "STDSTRINGS", "SEARCHPATH", "DATABASE") || isOfDatabase(e) })
	for i := range d.Entries {
		d.Entries[i].AfterData = afterData[d.Entries[i].ID]
	}
	return d, nil
}

func isOfDatabase(e Entry) bool {
	return e.Is("ACL - DATABASE", "COMMENT - DATABASE", "SECURITY LABEL - DATABASE")
}

var entryLine = regexp.MustCompile(`^(\d{1,9}); (\d{1,10}) (\d{1,10}) (.*)$`)

// Parse reads the output of pg_restore --list --verbose. superusers has every role.
func Parse(list string, superusers map[string]bool) (entries []Entry) {
	number := func(digits string) uint32 {
		n, _ := strconv.ParseUint(digits, 10, 32)
		return uint32(n)
	}
	for line := range strings.SplitSeq(list, "\n") {
		if needs, ok := strings.CutPrefix(line, ";\tdepends on:"); ok && len(entries) > 0 {
			last := &entries[len(entries)-1]
			for id := range strings.FieldsSeq(needs) {
				last.Needs = append(last.Needs, int(number(id)))
			}
		}
		m := entryLine.FindStringSubmatch(line)
		if m == nil {
			continue
		}
		e := Entry{ID: int(number(m[1])), Catalog: number(m[2]), OID: number(m[3])}
		e.Title, e.Owner = cutOwner(m[4], superusers)
		e.Privileged = e.Is(inert...) || superusers[e.Owner] || strings.HasSuffix(m[4], " ") && e.Owner == ""
		entries = append(entries, e)
	}
	return entries
}

// cutOwner takes the longest role's name from the end, because any name may have spaces.
func cutOwner(text string, roles map[string]bool) (title, owner string) {
	for i, c := range []byte(text) {
		if _, isRole := roles[text[i+1:]]; c == ' ' && isRole {
			return text[:i], text[i+1:]
		}
	}
	return strings.TrimSuffix(text, " "), ""
}

// Runs splits entries wherever Privileged changes.
func Runs(entries []Entry) (runs [][]Entry) {
	for i, e := range entries {
		if i == 0 || e.Privileged != entries[i-1].Privileged {
			runs = append(runs, nil)
		}
		runs[len(runs)-1] = append(runs[len(runs)-1], e)
	}
	return runs
}

// scriptNoise is what pg_restore writes for psql, or that would lift the session's limits.
var scriptNoise = regexp.MustCompile(`(?m)^(\\(un)?restrict \w+|SET \w+_timeout = 0;)\n`)

// SQL returns the statements of these entries. They change the session's search path.
func (d *Dump) SQL(ctx context.Context, entries []Entry) (string, error) {
	list, err := d.writeList(entries)
	if err != nil {
		return "", err
	}
	script, err := d.run(ctx, list, "--file=-")
	if err != nil {
		return "", err
	}
	const clearsPath = "SELECT pg_catalog.set_config('search_path', '', false);\n"
	head, rest, found := strings.Cut(script, clearsPath)
	end := strings.LastIndex(rest, "--\n-- PostgreSQL database dump complete")
	if !found || end < 0 {
		return "", fmt.Errorf("pg_restore %d has written a script of an unknown form: upgrade holdfast", d.install.Major())
	}
	head = scriptNoise.ReplaceAllString(head, "")
	return head + "SET search_path = pg_catalog, pg_temp;\n" + rest[:end], nil
}

var entryHeader = regexp.MustCompile(`(?m)^-- TOC entry (\d+) \(class \d+ OID \d+\)\n(-- Dependencies:.*\n)?`)

// Texts returns each entry's statements by its ID. They serve comparisons only, because a function's body can imitate a header.
func (d *Dump) Texts(ctx context.Context) (map[int]string, error) {
	script, err := d.run(ctx, "--file=-", "--verbose", "--no-tablespaces")
	if err != nil {
		return nil, err
	}
	script, _, _ = strings.Cut(script, "\n-- Completed on ")
	texts := map[int]string{}
	bodies := entryHeader.Split(script, -1)
	for i, m := range entryHeader.FindAllStringSubmatch(script, -1) {
		id, _ := strconv.Atoi(m[1]) // the pattern has checked it
		texts[id] = strings.TrimRight(settingLine.ReplaceAllString(bodies[i+1], ""), "-\n")
	}
	return texts, nil
}

// settingLine belongs to the next entry.
var settingLine = regexp.MustCompile(`(?m)^SET default_table_access_method = .*\n`)

// Restore loads entries into a database, and stops at the first error.
func (d *Dump) Restore(ctx context.Context, s Server, role, database string, settings pgsession.Settings, entries []Entry) error {
	list, err := d.writeList(entries)
	if err != nil {
		return err
	}
	_, err = output(s.command(ctx, "pg_restore", role, database, settings, "--dbname=", "--exit-on-error", list, d.file))
	return err
}

func (d *Dump) run(ctx context.Context, args ...string) (string, error) {
	return output(d.install.Command(ctx, "/", "pg_restore", append(args, d.file)...))
}

// writeList returns the option with which pg_restore takes only these entries, in this order.
func (d *Dump) writeList(entries []Entry) (option string, err error) {
	var ids []byte
	for _, e := range entries {
		ids = fmt.Appendf(ids, "%d;\n", e.ID)
	}
	root, err := os.OpenRoot(filepath.Dir(d.file))
	if err != nil {
		return "", fmt.Errorf("open the dump's directory: %w", err)
	}
	defer root.Close() //nolint:errcheck // a directory
	name := filepath.Base(d.file) + ".list"
	if err := root.WriteFile(name, ids, 0o600); err != nil {
		return "", fmt.Errorf("write the list for pg_restore: %w", err)
	}
	return "--use-list=" + d.file + ".list", d.install.Chown(root, name)
}

func output(cmd *exec.Cmd) (string, error) {
	var out strings.Builder
	messages := tailbuf.Buffer{Limit: 4 << 10}
	cmd.Stdout, cmd.Stderr = &out, &messages
	if err := childproc.Run(cmd, priority.Start); err != nil {
		return "", fmt.Errorf("%s: %w%s", filepath.Base(cmd.Path), err, localpg.Excerpt(messages.String()))
	}
	return out.String(), nil
}
