package diagnose

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/testutil/pgtest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// blind draws a cause, its strength, the application's pool and the role of diagnose.
type blind struct {
	*world
	rng *rand.Rand
}

// TestBlind scores verdicts on causes that are picked at random. Each seven rounds hold every kind of cause once.
// HOLDFAST_BLIND_SEED repeats a draw, and HOLDFAST_BLIND_ROUNDS sets its length.
func TestBlind(t *testing.T) {
	testenv.SkipUnlessBench(t)
	number := func(name string, byDefault uint64) uint64 {
		if n, err := strconv.ParseUint(os.Getenv(name), 10, 64); err == nil {
			return n
		}
		return byDefault
	}
	seed, rounds := number("HOLDFAST_BLIND_SEED", rand.Uint64N(1e6)), int(number("HOLDFAST_BLIND_ROUNDS", 14))
	d := mountDisk(t)
	s := newServer(t, pgtest.BinDir(t), d.mnt, "max_wal_size=8GB", "checkpoint_timeout=1h", "autovacuum=off", "shared_buffers=24MB", "max_connections=80")
	s.pgbenchTables(4)
	s.Exec("CREATE ROLE app LOGIN", "GRANT pg_read_all_data, pg_write_all_data TO app", "CHECKPOINT")
	b := blind{&world{t: t, d: d, s: s}, rand.New(rand.NewPCG(seed, 1))}
	kinds := []func() []string{b.pool, b.locks, b.missingIndex, b.slowFlushes, b.slowReads, b.frequentCheckpoints, b.vacuum}
	var order []int
	right := map[string]int{}
	for round := range rounds {
		if len(order) == 0 {
			order = b.rng.Perm(len(kinds))
		}
		inject := kinds[order[0]]
		order = order[1:]
		t.Run(fmt.Sprint(round), func(t *testing.T) {
			s.T, d.t, b.t = t, t, t
			s.awaitSessions(0, "pg_terminate_backend(pid) IS NOT NULL")
			want, role := inject(), pick(b.rng, "postgres", "postgres", "app")
			e, err := Collect(t.Context(), Options{DSN: s.DSN() + " user=" + role, For: 12 * time.Second, Interval: 20 * time.Millisecond, Seed: seed, share: 0.05})
			check(t, err)
			for _, view := range []string{"on the host", "remote"} {
				v := Assess(e).Verdict
				if slices.Contains(want, v.Cause) {
					right[view]++
				}
				t.Logf("injected %s, as %s %s: right=%v %s: %s", want[0], role, view, slices.Contains(want, v.Cause), v.Cause, strings.Join(v.Sentences, " "))
				e.Host = nil
			}
		})
	}
	t.Logf("seed %d: of %d, %d right on the host and %d remote", seed, rounds, right["on the host"], right["remote"])
	if best := max(right["on the host"], right["remote"]); best < rounds*3/4 {
		t.Errorf("only %d of %d causes were named", best, rounds)
	}
}

func pick[T any](rng *rand.Rand, from ...T) T { return from[rng.IntN(len(from))] }

// application runs pgbench through a pool of random size, at one of the rates.
func (b blind) application(rates []string, args ...string) {
	b.s.load(append(args, "-U", "app", "-c", pick(b.rng, "5", "10", "30"), "-R", pick(b.rng, rates...))...)
}

func (b blind) pool() []string {
	b.application([]string{"5", "20", "100"}, "-f", b.s.script(pick(b.rng, "SELECT bbalance FROM pgbench_branches WHERE bid = 1;",
		"BEGIN;\nSELECT bbalance FROM pgbench_branches WHERE bid = 1;\n\\sleep 40 ms\nEND;")))
	return []string{CauseClient, CauseNone}
}

func (b blind) locks() []string {
	const update = "UPDATE pgbench_branches SET bbalance = bbalance + 1 WHERE bid = 1;\n"
	if b.rng.IntN(2) == 0 {
		b.application([]string{"20", "40"}, "-f", b.s.script("BEGIN;\n"+update+"\\sleep 45 ms\nEND;"))
	} else {
		_, err := b.s.connect().Exec(context.Background(), "BEGIN; "+pick(b.rng, update, "LOCK pgbench_branches"))
		check(b.t, err)
		b.application([]string{"1", "10"}, "-f", b.s.script(update))
	}
	return []string{CauseRowLocks}
}

func (b blind) missingIndex() []string {
	b.s.Exec("DROP TABLE IF EXISTS orders", "CREATE TABLE orders AS SELECT i AS id, i % 9973 AS customer FROM generate_series(1, "+pick(b.rng, "100000", "300000")+") i", "VACUUM ANALYZE orders")
	b.application([]string{"0.7", "1.5", "5"}, "-f", b.s.script("\\set c random(1, 9000)\nSELECT count(*) FROM orders WHERE customer = :c;"))
	return []string{CauseScans}
}

func (b blind) slowFlushes() []string {
	b.disk(map[string]string{"flush_ms": pick(b.rng, "5", "12", "30")})
	b.application([]string{"10", "30", "100"}, "-f", b.s.script("INSERT INTO pgbench_history (tid) VALUES (1);"))
	return []string{CauseFlush}
}

func (b blind) slowReads() []string {
	b.disk(map[string]string{"read_ms": pick(b.rng, "3", "6", "15")})
	b.forget("pgbench_accounts")
	b.application([]string{"20", "60", "150"}, "-S")
	return []string{CauseReads, CauseIOPS}
}

func (b blind) frequentCheckpoints() []string {
	if b.rng.IntN(2) == 0 {
		b.s.load("-f", b.s.script("CHECKPOINT;\n\\sleep 1 s"))
		b.application([]string{"50", "150"}, "-N")
		return []string{CauseCheckpoints}
	}
	t := b.t
	b.s.Exec("ALTER SYSTEM SET max_wal_size = '32MB'", "ALTER SYSTEM SET min_wal_size = '32MB'", "SELECT pg_reload_conf()")
	t.Cleanup(func() {
		b.s.T = t
		b.s.Exec("ALTER SYSTEM RESET max_wal_size", "ALTER SYSTEM RESET min_wal_size", "SELECT pg_reload_conf()", "CHECKPOINT")
	})
	b.application([]string{"100", "200"}, "-f", b.s.script("\\set a random(1, 30000)\nUPDATE pgbench_accounts SET abalance = 1 WHERE aid = ANY (ARRAY(SELECT :a + 30000 * generate_series(0, 9)));"))
	return []string{CauseCheckpoints}
}

func (b blind) vacuum() []string {
	t, want := b.t, CauseVacuumBehind
	b.s.Exec("CREATE TABLE jobs AS SELECT i AS id, 0 AS n FROM generate_series(1, 20000) i", "ALTER TABLE jobs ADD PRIMARY KEY (id)")
	t.Cleanup(func() {
		b.s.T = t
		b.s.Exec("DROP TABLE jobs")
	})
	if b.rng.IntN(2) == 0 {
		want = CauseVacuum
		_, err := b.s.connect().Exec(context.Background(), "BEGIN; SELECT txid_current()")
		check(t, err)
	}
	b.s.Exec("UPDATE jobs SET n = 1", "UPDATE jobs SET n = 2")
	b.application([]string{"80", "150"}, "-f", b.s.script("\\set i random(1, 20000)\nUPDATE jobs SET n = n + 1 WHERE id = :i;"))
	return []string{want}
}
