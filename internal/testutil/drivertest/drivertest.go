// Package drivertest writes to a database with five stock drivers on their default settings, each in
// a process of its own, and checks what they were told.
package drivertest

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/sys/wait"
	"github.com/holdfast-db/holdfast/internal/testutil/testbin"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// The table has no unique index, so that a duplicate shows.
const (
	CreateTable = "CREATE TABLE public.written (id bigint NOT NULL)"
	SelectIDs   = "SELECT id FROM public.written"
)

const (
	patience = 2 * time.Minute
	jar      = "/usr/share/java/postgresql.jar"
)

// Options configure a load.
type Options struct {
	Clients  int           // per driver; every second one reconnects for each transaction
	Pause    time.Duration // after each transaction
	Password string
	DSN      func(form string) string // form is a value of `holdfast dsn --for`
	// Spawn starts a program. By default it runs on this machine.
	Spawn func(argv, env []string, out io.Writer) (kill func(), err error)
}

// Load is the running drivers. Each program takes DSN, FIRST-ID, CLIENTS and PAUSE-MS, and prints
// "ack ID" or "error ID TEXT" for each transaction.
type Load struct {
	t       testing.TB
	drivers []*driver
	stop    func()
}

type driver struct {
	name string

	mu       sync.Mutex
	part     []byte
	acks     []string
	byClient map[int]int
	failures []string
	last     time.Time
	gap      time.Duration
}

// Start skips the test if a driver is missing, and returns once every client has written.
func Start(t testing.TB, o Options) *Load {
	t.Helper()
	if o.Spawn == nil {
		o.Spawn = spawnHere
	}
	env := []string{"PGPASSWORD=" + o.Password, "NODE_PATH=" + os.Getenv("NODE_PATH") + ":/usr/share/nodejs"}
	for _, check := range [][]string{{"/usr/bin/python3", "-c", "import psycopg2"}, {"ruby", "-rpg", "-e", ""}, {"node", "-e", "require('pg')"}, {"javac", "-version"}, {"ls", jar}} {
		cmd := exec.CommandContext(t.Context(), check[0], check[1:]...)
		cmd.Env = append(os.Environ(), env...)
		if cmd.Run() != nil {
			testenv.SkipMissing(t, "drivers", fmt.Sprintf("%q fails; run `scripts/deps drivers`", check))
		}
	}
	here, err := exec.CommandContext(t.Context(), "go", "list", "-f", "{{.Dir}}", reflect.TypeFor[Load]().PkgPath()).Output()
	if err != nil {
		t.Fatal(err)
	}
	dir := filepath.Join(strings.TrimSpace(string(here)), "testdata")
	source := func(name string) string {
		b, err := os.ReadFile(filepath.Join(dir, name))
		if err != nil {
			t.Fatal(err)
		}
		return string(b)
	}
	pgx, err := testbin.BuildFor(filepath.Join(dir, "pgx"))
	if err != nil {
		t.Fatal(err)
	}
	if out, err := exec.CommandContext(t.Context(), "javac", "-d", filepath.Dir(pgx), filepath.Join(dir, "Writer.java")).CombinedOutput(); err != nil {
		t.Fatalf("javac: %v\n%s", err, out)
	}
	var kills []func()
	l := &Load{t: t, stop: sync.OnceFunc(func() {
		for _, kill := range kills {
			kill()
		}
	})}
	t.Cleanup(l.stop)
	for i, p := range []struct {
		name, form string
		argv       []string
	}{
		{"psycopg2", "psycopg", []string{"/usr/bin/python3", "-c", source("writer.py")}},
		{"pgx", "pgx", []string{pgx}},
		{"JDBC", "jdbc", []string{"java", "-XX:TieredStopAtLevel=1", "-XX:-UsePerfData", "-cp", jar + ":" + filepath.Dir(pgx), "Writer"}},
		{"node-postgres", "node", []string{"node", "-e", source("writer.js")}},
		{"Ruby pg", "libpq", []string{"ruby", "-e", source("writer.rb")}},
	} {
		d := &driver{name: p.name, byClient: map[int]int{}}
		for client := range o.Clients {
			d.byClient[client] = 0
		}
		argv := slices.Concat(p.argv, []string{strings.TrimSpace(o.DSN(p.form)), fmt.Sprint(int64(i+1) * 1000 * idsPerClient), fmt.Sprint(o.Clients), fmt.Sprint(o.Pause.Milliseconds())})
		kill, err := o.Spawn(argv, env, d)
		if err != nil {
			t.Fatal(err)
		}
		kills, l.drivers = append(kills, kill), append(l.drivers, d)
	}
	l.AwaitWrites()
	l.Gaps()
	return l
}

// idsPerClient is known to the programs too.
const idsPerClient = 1_000_000

func spawnHere(argv, env []string, out io.Writer) (func(), error) {
	cmd := exec.CommandContext(context.Background(), argv[0], argv[1:]...)
	cmd.Env, cmd.Stdout, cmd.Stderr = append(os.Environ(), env...), out, out
	return func() { _, _ = cmd.Process.Kill(), cmd.Wait() }, cmd.Start()
}

// Write takes the program's output. Anything but an acknowledgement is a failure.
func (d *driver) Write(b []byte) (int, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for d.part = append(d.part, b...); bytes.ContainsRune(d.part, '\n'); {
		line, rest, _ := bytes.Cut(d.part, []byte("\n"))
		d.part = rest
		id, isAck := strings.CutPrefix(string(line), "ack ")
		n, err := strconv.ParseInt(id, 10, 64)
		if !isAck || err != nil {
			d.failures = append(d.failures, time.Now().Format("15:04:05.000 ")+d.name+": "+string(line))
			continue
		}
		d.acks = append(d.acks, id)
		d.byClient[int(n/idsPerClient%1000)]++
		d.gap, d.last = max(d.gap, time.Since(d.last)), time.Now()
	}
	return len(b), nil
}

// AwaitWrites waits until every client has had two more transactions acknowledged, so one that is stuck fails the test.
func (l *Load) AwaitWrites() {
	l.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	before := make([]map[int]int, len(l.drivers))
	for i, d := range l.drivers {
		d.mu.Lock()
		before[i] = maps.Clone(d.byClient)
		d.mu.Unlock()
	}
	for i, d := range l.drivers {
		var last []string
		for client, count := range before[i] {
			if wait.Until(ctx, 20*time.Millisecond, func() bool {
				d.mu.Lock()
				defer d.mu.Unlock()
				last = d.failures[max(0, len(d.failures)-3):]
				return d.byClient[client] >= count+2
			}) != nil {
				l.t.Fatalf("client %d of %s does not write: %q", client, d.name, last)
			}
		}
	}
}

// Gaps describes each driver's longest time without an acknowledgement since the last call.
func (l *Load) Gaps() string {
	var all []string
	for _, d := range l.drivers {
		d.mu.Lock()
		all, d.gap = append(all, fmt.Sprintf("%s %.2f s", d.name, d.gap.Seconds())), 0
		d.mu.Unlock()
	}
	return strings.Join(all, ", ")
}

// Verify stops the load and fails the test if an acknowledged write is missing, or any write is
// stored twice. It returns the errors that the clients saw.
func (l *Load) Verify(storedIDs func() ([]string, error)) (failures []string) {
	l.t.Helper()
	l.stop()
	ids, err := storedIDs()
	if err != nil {
		l.t.Fatal(err)
	}
	stored := map[string]int{}
	for _, id := range ids {
		stored[id]++
		if stored[id] == 2 {
			l.t.Errorf("write %s is stored twice", id)
		}
	}
	for _, d := range l.drivers {
		d.mu.Lock()
		lost := slices.DeleteFunc(slices.Clone(d.acks), func(id string) bool { return stored[id] > 0 })
		if len(lost) > 0 {
			l.t.Errorf("%s: acknowledged writes were lost: %v", d.name, lost)
		}
		l.t.Logf("%s: %d acknowledged, %d lost, %d errors", d.name, len(d.acks), len(lost), len(d.failures))
		failures = append(failures, d.failures...)
		d.mu.Unlock()
	}
	return failures
}
