package node

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// restorePoint is a target that lies between two times.
type restorePoint struct {
	flag, value   string
	before, after time.Time
}

// TestRestoresAfterFaults injects random failovers and power cuts under load, then checks a
// restore to a point after each against the write ledger.
func TestRestoresAfterFaults(t *testing.T) {
	testenv.SkipUnlessLong(t)
	rounds, _ := strconv.Atoi(os.Getenv("HOLDFAST_ROUNDS"))
	seed, _ := strconv.ParseUint(os.Getenv("HOLDFAST_SEED"), 10, 64)
	rounds, seed = cmp.Or(rounds, 50), cmp.Or(seed, rand.Uint64())
	t.Logf("HOLDFAST_SEED=%d", seed)
	random := rand.New(rand.NewPCG(seed, 0))
	dir := sharedArchive(t)
	c := newTrio(t, "local-nvme", "--archive", dir)
	from := "--from=" + dir + "/drill"
	c.order("backup", "create")
	w := c.write()

	var points []restorePoint
	var deck []archiveFault
	for round := range rounds {
		if len(deck) == 0 { // every fault occurs before one repeats
			deck = archiveFaults(c, random)
		}
		s := c.await("healthy", func(s status) bool { return s.Open && len(s.S) == 2 })
		if round%10 == 4 {
			c.order("backup", "create")
		}
		if random.IntN(2) == 0 {
			c.lead("SELECT pg_switch_wal()")
		}
		time.Sleep(time.Duration(random.IntN(500)) * time.Millisecond)
		t.Logf("round %d: %s", round, deck[0].name)
		deck[0].inject(c.index(s.Primary))
		deck = deck[1:]
		points = append(points, w.markPoint(round))
	}
	w.awaitWrite()
	w.stop()
	points = append(points, restorePoint{"--timeline", "0", time.Now(), time.Now()})
	c.order("backup", "create") // returns when all earlier WAL is archived

	var listing struct{ Ranges, Gaps []json.RawMessage }
	if out := c.onClient("holdfast", "backup", "list", "--json", from); json.Unmarshal(out, &listing) != nil || len(listing.Ranges) != 1 || len(listing.Gaps) != 0 {
		t.Errorf("want one restorable range and no gap:\n%s", out)
	}
	c.onClient("holdfast", "backup", "verify", "--checksums-only", from)
	for _, p := range points {
		w.checkRestore(from, p)
	}
}

type archiveFault struct {
	name   string
	inject func(primary int)
}

func archiveFaults(c *trio, random *rand.Rand) []archiveFault {
	failover := func(p int) {
		c.powerCycle(func() { c.await("another primary", func(s status) bool { return s.Open && c.index(s.Primary) != p }) }, p)
	}
	faults := []archiveFault{
		{"failover after a power cut", failover},
		{"failover after a power cut", failover},
		{"switchover", func(int) { c.order("switchover") }},
		{"short power cut on the primary", func(p int) { c.powerCycle(func() {}, p) }},
		{"power cut on the primary and a standby", func(p int) { c.powerCycle(func() {}, (p+1+random.IntN(2))%3, p) }},
		{"power cut on all hosts", func(int) { c.powerCycle(func() {}, random.Perm(3)...) }},
	}
	random.Shuffle(len(faults), func(i, j int) { faults[i], faults[j] = faults[j], faults[i] })
	return faults
}

func (c *trio) powerCycle(meanwhile func(), hosts ...int) {
	for _, i := range hosts {
		if _, _, err := c.hosts[i].(place.PowerCycler).Off(c.t.Context()); err != nil {
			c.t.Fatal(err)
		}
	}
	meanwhile()
	for _, i := range hosts {
		if err := c.hosts[i].(place.PowerCycler).On(context.WithoutCancel(c.t.Context())); err != nil {
			c.t.Fatal(err)
		}
		c.start(i)
	}
}

func (c *trio) onClient(program string, args ...string) []byte {
	c.t.Helper()
	out, err := c.client.Run(c.t.Context(), place.Cmd{Path: program, Args: args})
	if err != nil {
		c.t.Fatalf("%s %v: %v\n%s", program, args, err, out)
	}
	return out
}

func (w *writer) awaitWrite() {
	if _, err := w.firstAfter(time.Now()); err != nil {
		w.c.t.Fatal(err)
	}
}

// markPoint records a time or a named restore point while the load runs.
func (w *writer) markPoint(round int) restorePoint {
	w.awaitWrite()
	now := time.Now().Truncate(time.Microsecond)
	p := restorePoint{"--to-time", now.Format(time.RFC3339Nano), now, now}
	if round%2 == 1 {
		p.flag, p.value = "--to-name", fmt.Sprint("round-", round)
		w.c.lead("SELECT pg_create_restore_point('" + p.value + "'), pg_logical_emit_message(true, 'test', '')") // waits for the quorum
		p.after = time.Now()
	}
	return p
}

// checkRestore wants every write acknowledged before p, and none sent after it.
func (w *writer) checkRestore(from string, p restorePoint) {
	c := w.c
	const dir = "--dir=/dev/shm/branches"
	c.onClient("holdfast", "branch", "create", "check", "--port", "5500", "--pg-bin", c.bin, dir, from, p.flag, p.value)
	defer c.onClient("holdfast", "branch", "drop", "check", dir)
	ids := strings.Fields(string(c.onClient("/usr/bin/psql", "-XAt", "-h", "/tmp", "-p", "5500", "-U", "postgres", "-c", "SELECT id FROM public.ledger")))
	slices.Sort(ids)
	missing, extra := 0, 0
	for _, a := range w.acked {
		if _, found := slices.BinarySearch(ids, strconv.FormatInt(a.id, 10)); !found && a.at.Before(p.before) {
			missing++
		} else if found && a.sent.After(p.after) {
			extra++
		}
	}
	if c.t.Logf("%s %s: %d rows", p.flag, p.value, len(ids)); missing+extra > 0 {
		c.t.Errorf("%s %s: %d acknowledged writes are missing, and %d later ones are present", p.flag, p.value, missing, extra)
	}
}

// sharedArchive returns a directory that all hosts can write to.
func sharedArchive(t *testing.T) string {
	dir, err := os.MkdirTemp("/var/tmp", "holdfast-archive-") // the hosts share /var/tmp
	if err = cmp.Or(err, os.Chmod(dir, 0o777)); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	return dir
}
