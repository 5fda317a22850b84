package backup

import (
	"cmp"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/archive/ship"
	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/infra/bucket/buckettest"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/s3test"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// noticeWithin is how long the cluster may take to notice a damaged object or a changed
// configuration file: archive.check_every, and time for a busy machine.
const noticeWithin = 15 * time.Second

// TestHistories draws histories and checks the promise: whenever status shows no archive alarm,
// a restore on another host succeeds and has every commit older than the reported lag.
//
//	HOLDFAST_LONG=1 HOLDFAST_HISTORIES=1-50 go test ./internal/e2e/backup -run Histories -parallel 3 -timeout 3h
func TestHistories(t *testing.T) {
	first, last, steps := 1, 1, 6
	if testenv.Long() {
		steps = 12
		if _, err := fmt.Sscanf(cmp.Or(os.Getenv("HOLDFAST_HISTORIES"), "1-3"), "%d-%d", &first, &last); err != nil {
			t.Fatalf("HOLDFAST_HISTORIES must be a range of seeds such as 1-50: %v", err)
		}
	}
	for seed := first; seed <= last; seed++ {
		t.Run(strconv.Itoa(seed), func(t *testing.T) {
			t.Parallel()
			newHistory(t, uint64(seed)).run(steps)
		})
	}
}

type history struct {
	fixture
	random *rand.Rand
	server *s3test.Server
	store  *s3test.Hosted // what the cluster talks to
	bucket bucket.Bucket  // the same objects, without faults
	prefix string         // of the archive in use
	load   *clustertest.Load
	disks  string // each node has its own directory here; empty without the right to mount

	serial    int
	facts     map[string]timedFact // by subject
	disturbed time.Time            // when something happened that the cluster has to notice
	altered   string               // the member that has the latest ALTER SYSTEM
	down      bool
	stopped   bool
	restores  int
	alarmed   int
}

type timedFact struct {
	fact
	since time.Time
}

func newHistory(t *testing.T, seed uint64) *history {
	h := &history{random: rand.New(rand.NewPCG(seed, 28)), server: s3test.Start(t), prefix: "pg", facts: map[string]timedFact{}}
	h.store = h.server.Hosted(t, s3test.Behaviour{RewriteAcceptEncoding: true})
	h.fixture = newPatientCluster(t, clustertest.Options{InitFlags: s3Flags(h.server, h.store.Endpoint)})
	var err error
	h.bucket, err = bucket.Open(t.Context(), h.server.Options("pg/"+clustertest.Name))
	h.must(err)
	h.add("archive", "check_every: 1s")
	for _, n := range h.Nodes {
		if disks := filepath.Join(h.Dir, "disks"); h.ownDisk(n, disks) {
			h.disks = disks
		}
	}
	h.Bootstrap()
	h.load = h.StartLoad()
	return h
}

func (h *history) run(steps int) {
	type event struct {
		name string
		do   func()
	}
	events := []event{
		{"fill segments", func() { h.fillSegments(1 + h.random.IntN(2)) }}, {"recycle WAL", h.recycle},
		{"crash the primary", h.crash}, {"switch over", h.switchOver}, {"stop and start", h.stopAndStart},
		{"ALTER SYSTEM", h.alterSystem}, {"raise a limit", h.raiseLimit}, {"change tables", h.changeTables}, {"add a tablespace", h.addTablespace},
		{"back up and prune", h.backUpAndPrune}, {"outage", h.toggleOutage}, {"throttle", h.throttle},
		{"damage a page", h.damagePage},
		{"damage", h.damage}, {"damage", h.damage}, {"damage", h.damage}, {"lose the newest tails", h.loseTails},
	}
	if testenv.Long() {
		events = append(events, event{"revert a host", h.revertHost}, event{"revert all hosts", h.revertAll}, event{"a second writer", h.secondWriter})
		events = append(events, slices.Repeat([]event{{"back up incrementally", h.backUpIncrementally}, {"damage the chain", h.damageChain}}, 3)...)
	}
	if h.awaitBackupAfter(""); !testenv.Long() || h.random.IntN(4) > 0 {
		h.wantText(h.Primary().MustRun("backup", "create", "--incremental"), "It is incremental")
	}
	h.check()
	for range steps {
		e := events[h.random.IntN(len(events))]
		h.t.Log(time.Now().Format("15:04:05.000"), e.name)
		if e.do(); h.random.IntN(3) == 0 {
			h.check()
		}
	}
	h.store.Change(func(b *s3test.Behaviour) { b.Down, b.SlowDown, h.down = false, nil, false })
	h.check()
	h.load.Verify()
	h.t.Logf("%d restores matched; an alarm was up at %d checks", h.restores, h.alarmed)
}

// check reads the status and restores. Unless the bucket or the cluster is down, it also waits for any alarm to
// clear without help, and for the restore to match then.
func (h *history) check() {
	sawAlarm := false
	h.Eventually("a restore that matches", func() error {
		asked := time.Now()
		s := h.Await("a status", func(api.Status) bool { return true })
		if s.Primary != h.altered {
			delete(h.facts, "ALTER SYSTEM")
		}
		if alarms := archiveAlarms(s); len(alarms) > 0 {
			if !sawAlarm {
				sawAlarm, h.alarmed = true, h.alarmed+1
				h.t.Log("  ", alarms[0])
			}
			if h.down || h.stopped {
				return nil
			}
			return fmt.Errorf("alarms: %q", alarms)
		}
		if s.Archive.LagSeconds == nil {
			return fmt.Errorf("no primary reports a lag: %+v", s.Archive)
		}
		archived := asked.Add(-time.Duration(*s.Archive.LagSeconds*float64(time.Second)) - ship.LagResolution)
		if archived.Before(h.load.Acks()[0].At) {
			return fmt.Errorf("with a lag of %.3f s, the archive need not have the ledger yet", *s.Archive.LagSeconds)
		}
		err := h.restoreElsewhere(h.from(), h.factsBefore(archived)...)
		if err == nil {
			h.restores++
		} else if h.t.Log("  ", err); asked.Sub(h.disturbed) > noticeWithin {
			h.t.Fatalf("no alarm was up, with a lag of %.3f s at %s", *s.Archive.LagSeconds, asked)
		}
		return err
	})
}

// from locates the archive. During an outage the other host still reaches it.
func (h *history) from() []string {
	o := h.store.Options(h.prefix + "/" + clustertest.Name)
	if h.down {
		o.Endpoint = h.server.Endpoint
	}
	return []string{"--from", o.URL, "--endpoint", o.Endpoint, "--credentials-file", o.CredentialsFile}
}

func (h *history) factsBefore(t time.Time) []fact {
	facts := []fact{hasWrites(slices.DeleteFunc(h.load.Acks(), func(a clustertest.Ack) bool { return a.At.After(t) }))}
	for _, subject := range slices.Sorted(maps.Keys(h.facts)) {
		if f := h.facts[subject]; f.since.Before(t) {
			facts = append(facts, f.fact)
		}
	}
	return facts
}

func (h *history) record(subject, query string, args ...any) {
	h.facts[subject] = timedFact{fact(fmt.Sprintf(query, args...)), time.Now()}
}

func (h *history) next() int { h.serial++; return h.serial }

func (h *history) recycle() {
	h.AwaitHealthy()
	h.recycleWAL()
}

func (h *history) crash() {
	h.failOver()
	delete(h.facts, "ALTER SYSTEM") // it belongs to one member
}

func (h *history) switchOver() {
	h.Eventually("a switchover", func() error {
		if r := h.Node(h.AwaitHealthy().Primary).Run("switchover"); r.Code != 0 {
			return fmt.Errorf("%s", r)
		}
		return nil
	})
	h.AwaitHealthy()
	delete(h.facts, "ALTER SYSTEM")
}

// stopAndStart checks that a stop that reports success has archived every commit.
func (h *history) stopAndStart() {
	n := h.Node(h.AwaitHealthy().Primary)
	if h.stopped = true; n.Name != h.altered {
		delete(h.facts, "ALTER SYSTEM")
	}
	switch r := n.Run("cluster", "stop"); {
	case r.Code == 0 && h.down:
		h.t.Fatalf("cluster stop succeeded during an outage: %s", r)
	case r.Code == 0:
		if err := h.restoreElsewhere(h.from(), h.factsBefore(time.Now())...); err == nil {
			h.restores++
		} else if time.Since(h.disturbed) > noticeWithin {
			h.t.Fatalf("after cluster stop: %v", err)
		} else {
			h.check()
		}
	case strings.Contains(r.Stderr, "not known to be complete"):
		h.t.Log("  ", r.Stderr)
		h.check()
	default:
		h.t.Fatal(r)
	}
	n.MustRun("cluster", "start")
	h.stopped = false
	h.AwaitHealthy()
}

func (h *history) alterSystem() {
	value := fmt.Sprint(10+h.next(), "MB")
	h.altered = h.Primary().Name
	h.Node(h.altered).Exec("postgres", "ALTER SYSTEM SET work_mem = '"+value+"'", "SELECT pg_reload_conf()")
	h.record("ALTER SYSTEM", "SELECT current_setting('work_mem') = '%s'", value)
	h.disturbed = time.Now()
}

// raiseLimit prepares as many transactions as the new limit allows.
func (h *history) raiseLimit() {
	prepared, _ := strconv.Atoi(h.Primary().Exec("postgres", "SELECT count(*) FROM pg_prepared_xacts"))
	h.AwaitHealthy()
	h.Primary().MustRun("config", "set", fmt.Sprint("max_prepared_transactions=", prepared+1))
	h.stopAndStart()
	h.Primary().Exec(clustertest.AppUser, fmt.Sprintf("BEGIN; INSERT INTO public.ledger VALUES (-%[1]d); PREPARE TRANSACTION '%[1]d'", h.next()))
	h.record("prepared", "SELECT count(*) = %d FROM pg_prepared_xacts", prepared+1)
}

func (h *history) createTable(name, tablespace string) {
	rows := 1 + h.random.IntN(3000)
	h.Primary().Exec(clustertest.AppUser, fmt.Sprintf("DROP TABLE IF EXISTS public.%s; CREATE TABLE public.%[1]s TABLESPACE %s AS SELECT generate_series(1, %d) n; CREATE INDEX ON public.%[1]s (n)", name, tablespace, rows))
	h.record(name, "SELECT count(*) = %d FROM public.%s", rows, name)
}

func (h *history) changeTables() {
	switch name := fmt.Sprint("t", h.random.IntN(2)); h.random.IntN(4) {
	case 0:
		h.Primary().Exec(clustertest.AppUser, "DROP TABLE IF EXISTS public."+name)
		h.record(name, "SELECT to_regclass('public.%s') IS NULL", name)
	case 1:
		name = fmt.Sprint("d", h.next())
		h.Primary().Exec("postgres", "CREATE DATABASE "+name)
		h.record(name, "SELECT pg_database_size('%s') > 1000000", name)
	default:
		h.createTable(name, "pg_default")
	}
}

// addTablespace replaces the one before half of the time.
func (h *history) addTablespace() {
	name, location := fmt.Sprint("s", h.random.IntN(2)), ""
	h.AwaitHealthy()
	if dir := strconv.Itoa(h.next()); h.disks != "" {
		location = filepath.Join(h.disks, dir)
		for _, n := range h.Nodes {
			h.mkdirForPostgres(n, filepath.Join(n.Dir(), "disk", dir))
		}
	}
	h.Primary().Exec(clustertest.AppUser, "DROP TABLE IF EXISTS public."+name, "DROP TABLESPACE IF EXISTS "+name,
		"SET allow_in_place_tablespaces = on", "CREATE TABLESPACE "+name+" LOCATION '"+location+"'")
	h.createTable(name, name)
}

// backUpAndPrune may fail: what matters is the status afterwards.
func (h *history) backUpAndPrune() {
	if h.down {
		return
	}
	for _, args := range [][]string{{"backup", "create"}, {"backup", "prune", "--keep", "1"}} {
		if r := h.Primary().Run(args...); r.Code != 0 {
			h.t.Log("  ", r)
		}
	}
}

// backUpIncrementally may fail too.
func (h *history) backUpIncrementally() {
	if !h.down {
		h.t.Log("  ", h.Primary().Run("backup", "create", "--incremental"))
	}
}

func (h *history) toggleOutage() {
	h.down = !h.down
	h.store.Change(func(b *s3test.Behaviour) { b.Down = h.down })
}

// throttle rejects every request for a few seconds, and then one in ten.
func (h *history) throttle() {
	until, requests := time.Now().Add(time.Duration(h.random.IntN(5))*time.Second), 0
	h.store.Change(func(b *s3test.Behaviour) {
		b.SlowDown = func(*http.Request) bool { requests++; return time.Now().Before(until) || requests%10 == 0 }
	})
}

// damage deletes or truncates one of the newest objects of some kind.
func (h *history) damage() {
	kinds := []string{"base/", "wals/", "wals/", "holdfast/tail/", "holdfast/checksums/", "holdfast/backups/", "holdfast/settings/", "holdfast/identity.json", ".history"}
	kind, choice, truncate := kinds[h.random.IntN(len(kinds))], h.random.IntN(4), h.random.IntN(2) == 0
	keys := slices.DeleteFunc(buckettest.Keys(h.t, h.bucket, ""), func(key string) bool { return !strings.Contains(key, kind) })
	if len(keys) == 0 {
		return
	} else if kind == "holdfast/backups/" {
		choice = h.random.IntN(6) // the objects of one backup
	}
	h.damageObject(keys[max(0, len(keys)-1-choice)], truncate)
}

// damageChain damages any object of an incremental backup, or deletes a full backup as barman
// and earlier versions do, which know of no increments.
func (h *history) damageChain() {
	choice, how := h.random.IntN(1000), h.random.IntN(5)
	keys, full := buckettest.Keys(h.t, h.bucket, "holdfast/increments/"), buckettest.Keys(h.t, h.bucket, "base/")
	if how == 0 && len(full) > 0 {
		id := strings.Split(full[len(full)-1], "/")[1]
		h.t.Log("   deleting backup", id)
		h.must((&archive.Archive{Bucket: h.bucket}).DeleteBackup(h.t.Context(), id))
		h.disturbed = time.Now()
	} else if len(keys) > 0 {
		h.damageObject(keys[choice%len(keys)], how%2 == 0)
	}
}

func (h *history) damageObject(key string, truncate bool) {
	objects, err := h.bucket.List(h.t.Context(), key, "")
	h.must(err)
	if h.t.Log("  ", key, "truncated:", truncate); truncate && len(objects) > 0 {
		h.truncate(objects[0])
	} else {
		h.must(h.bucket.Delete(h.t.Context(), key))
	}
	h.disturbed = time.Now()
}

func (h *history) truncate(o bucket.Object) {
	if body, err := h.bucket.Get(h.t.Context(), o.Key); err == nil { // the primary may have deleted it
		h.must(cmp.Or(h.bucket.Put(h.t.Context(), o.Key, io.LimitReader(body, o.Size/2)), body.Close()))
	}
}

func (h *history) loseTails() {
	keys := buckettest.Keys(h.t, h.bucket, "holdfast/tail/")
	h.must(h.bucket.Delete(h.t.Context(), keys[max(0, len(keys)-1-h.random.IntN(8)):]...))
	h.disturbed = time.Now()
}
