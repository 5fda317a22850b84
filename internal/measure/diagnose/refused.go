package diagnose

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/holdfast-db/holdfast/internal/sys/wait"
	"github.com/holdfast-db/holdfast/internal/text/termtext"
)

// A connection limit can refuse diagnose's own login. That is a finding too.

const (
	tooManyConnections = "53300"
	wrongPassword      = "28P01"
	// loginPatience is for how long a login waits for a free connection, at most.
	loginPatience = 5 * time.Second
)

// refusedByLimit returns the server's error if a connection limit refused the login.
func refusedByLimit(err error) (*pgconn.PgError, bool) {
	pe, ok := errors.AsType[*pgconn.PgError](err)
	return pe, ok && pe.Code == tooManyConnections
}

// limitOf says which limit refused a login, and how to get in. The messages share one
// SQLSTATE and may be translated, but the routine that raised them differs.
func limitOf(cfg *pgx.ConnConfig, pe *pgconn.PgError) (limit, advice string) {
	switch pe.Routine {
	case "InitializeSessionUserId":
		return "the role " + cfg.User + " has reached its CONNECTION LIMIT", "Run diagnose as another role to see what its sessions do"
	case "CheckMyDatabase":
		return "the database has reached its CONNECTION LIMIT", "Run diagnose as a superuser or in another database to see what its sessions do"
	case "InitPostgres":
		return "all connections are taken (max_connections), except the reserved ones",
			"Run diagnose as a superuser or a role with pg_use_reserved_connections (16+) to see what they do"
	}
	return "all connections are taken (max_connections), the reserved ones included",
		"Stop or restart the application that holds them, and do not let it log in as a superuser"
}

// login opens the first session. While a limit refuses it, it tries again, and notes that limit in ev.
func login(ctx context.Context, cfg *pgx.ConnConfig, opts Options, ev *Evidence) (*session, error) {
	end := time.Now().Add(min(opts.For, loginPatience))
	for {
		s, err := open(ctx, cfg, opts.deadline)
		if err == nil {
			return s, nil
		}
		if pe, ok := errors.AsType[*pgconn.PgError](err); ok && pe.Code == wrongPassword && cfg.Password == "" && opts.Password != nil {
			if cfg.Password, err = opts.Password(cfg.User); err != nil {
				return nil, err
			}
			opts.Password = nil
			continue
		}
		pe, limited := refusedByLimit(err)
		if limited && time.Now().Before(end) && wait.Sleep(ctx, 250*time.Millisecond) {
			ev.Refused, _ = limitOf(cfg, pe)
			continue
		}
		if ctx.Err() != nil {
			return nil, ctx.Err()
		}
		refusal := connectError(cfg, err)
		if limited {
			refusal.text += "." + describeProcesses(processTitles(newMachine("/"), cfg))
		}
		return nil, refusal
	}
}

// processTitles returns the titles of the server's processes by pid, if it runs on this host.
// Only root and the Postgres OS user can tell which server listens where.
func processTitles(m *machine, cfg *pgx.ConnConfig) map[int]string {
	all, _ := m.fs.AllProcs()
	children := map[int][]int{}
	for _, p := range all {
		if s, err := p.Stat(); err == nil && (s.Comm == "postgres" || s.Comm == "postmaster") {
			children[s.PPID] = append(children[s.PPID], p.PID)
		}
	}
	postmasters := slices.DeleteFunc(slices.Collect(maps.Keys(children)), func(pid int) bool { return !m.listens(pid, cfg) })
	if len(postmasters) != 1 {
		return nil
	}
	titles := map[int]string{}
	for _, pid := range children[postmasters[0]] {
		data, _ := os.ReadFile(filepath.Join(m.proc, strconv.Itoa(pid), "cmdline"))
		titles[pid], _, _ = strings.Cut(string(data), "\x00")
	}
	return titles
}

// listens reports whether pid is the postmaster at cfg's address, by its postmaster.pid (pidfile.h).
func (m *machine) listens(pid int, cfg *pgx.ConnConfig) bool {
	const portLine, socketLine, addressLine = 3, 4, 5
	dir := filepath.Join(m.proc, strconv.Itoa(pid))
	data, _ := os.ReadFile(filepath.Join(dir, "cwd", "postmaster.pid"))
	lines := strings.Split(string(data), "\n")
	if len(lines) <= addressLine || lines[0] != strconv.Itoa(pid) || lines[portLine] != strconv.Itoa(int(cfg.Port)) {
		return false
	}
	if strings.HasPrefix(cfg.Host, "/") {
		given, _ := os.Stat(cfg.Host)
		used, _ := os.Stat(filepath.Join(dir, "root", lines[socketLine]))
		return os.SameFile(given, used)
	}
	theirs, _ := os.Readlink(filepath.Join(dir, "ns", "net"))
	ours, _ := os.Readlink(filepath.Join(m.proc, "self", "ns", "net"))
	loopback := cfg.Host == "localhost" || net.ParseIP(cfg.Host).IsLoopback()
	return loopback && lines[addressLine] != "" && theirs == ours
}

// describeProcesses counts client sessions from titles such as "postgres: app shop 10.0.0.7(4711) idle",
// and returns lines for the most numerous. A title holds no statement, only its command.
func describeProcesses(titles map[int]string) string {
	kinds := map[string][]int{}
	for pid, title := range titles {
		words := strings.Fields(title)
		at := slices.IndexFunc(words, func(w string) bool { return w == "[local]" || strings.HasSuffix(w, ")") && strings.Index(w, "(") > 0 })
		if at < 3 || slices.Contains(words[:at], "walsender") {
			continue
		}
		client, _, _ := strings.Cut(words[at], "(")
		kind := fmt.Sprintf("role %s, database %s, from %s: %s", words[at-2], words[at-1], client, cmp.Or(strings.Join(words[at+1:], " "), "state unknown"))
		kinds[kind] = append(kinds[kind], pid)
	}
	if len(kinds) == 0 {
		return "\nOn the database host, `ps -fC postgres` shows who holds the connections."
	}
	ranked := slices.SortedFunc(maps.Keys(kinds), func(x, y string) int { return cmp.Or(len(kinds[y])-len(kinds[x]), strings.Compare(x, y)) })
	text := "\nThe server's processes show who holds the connections:"
	for _, kind := range ranked[:min(sessionsShown, len(ranked))] {
		text += fmt.Sprintf("\n  %s, such as pid %d: %s", plural(len(kinds[kind]), "session"), slices.Min(kinds[kind]), termtext.Clean(kind))
	}
	return text
}
