// Package history runs randomized histories of work, planned operations and faults on a cluster of
// the lab's hosts. See DESIGN.md.
package history

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"math/rand/v2"
	"os"
	"path"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/infra/notify"
	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/postgres"
	"github.com/holdfast-db/holdfast/internal/sys/mutation"
	"github.com/holdfast-db/holdfast/internal/testutil/s3test"
	"github.com/holdfast-db/holdfast/internal/testutil/standstill"
	"github.com/holdfast-db/holdfast/internal/testutil/testbin"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

const clock = "15:04:05.000"

// program is the holdfast under test. The zero value is this checkout's build.
type program struct {
	binary string
	bug    mutation.Mutation
}

// history is one cluster, its clients, and what they have been told.
type history struct {
	*site
	program
	start start
	t     *testing.T
	ctx   context.Context
	stop  context.CancelCauseFunc
	dir   string // has the logs
	log   *os.File

	server             *s3test.Server
	store, steadyStore *s3test.Hosted // the cluster uses the first
	credentials        []byte
	proxy              place.Process // nil while the members run an earlier release
	newPGBin           string        // for a major upgrade
	installation       atomic.Pointer[installation]
	serial             atomic.Int64
	limitsDiffer       atomic.Bool // primary-limit has run, and nothing undoes it

	writing     context.Context
	stopWriting context.CancelFunc
	writers     sync.WaitGroup

	ledger     ledger
	facts      facts
	points     restorePoints
	calendar   calendar
	admissions admissions
	excuses    excuses
	inbox      *inbox
	failovers  map[uint64]time.Time // by epoch
	lastCalm   time.Time            // when the latest step without a fault ended
	done       int                  // steps
}

// resultsDir holds the logs of each failed history.
const resultsDir = "../../../.test-results/history"

// outcome is how a history has ended.
type outcome struct {
	passed  int      // steps
	failure *failure // with its evidence; nil if all held
	excused []excuse
}

// play runs a scenario on a new cluster.
func play(t *testing.T, p program, played scenario) outcome {
	skipWithoutLab(t)
	h := newHistory(t, p, played)
	stood := standstill.Watch(t)
	f := catch(func() {
		h.logf("steps: %s", played)
		store := drawStore(played.steps)
		h.logf("bucket: %s a request, and %s for each old version that a listing passes", store.Latency, store.EntryCost)
		h.bootstrap()
		h.settle()
		for _, s := range played.steps {
			h.logf("step %d: %s", h.done+1, s)
			h.perform(s)
			h.done++
		}
		h.finish()
	})
	h.stop(errors.New("the history has ended"))
	h.writers.Wait()
	result := outcome{h.done, f, h.excuses.all()}
	if f == nil {
		t.Cleanup(func() { _ = os.RemoveAll(h.dir) })
		return result
	}
	f.logs = h.dir
	f.text += fmt.Sprintf("\nThe load average is %.1f, and of the last minute the machine stood still for %s.\nLogs: %s\nReplay: make history STEPS='%s'",
		testenv.LoadAverage(), stood(time.Now().Add(-time.Minute)).Round(time.Millisecond), h.dir, played.through(h.done))
	fmt.Fprintln(h.log, f)
	h.keepEvidence()
	return result
}

func skipWithoutLab(t *testing.T) {
	s3test.Program(t) // also skips under -short
	if os.Geteuid() != 0 {
		t.Skip("the lab needs root for network namespaces and simulated disks")
	}
}

func newHistory(t *testing.T, p program, played scenario) *history {
	if p.binary == "" {
		p.binary = testbin.Build(t)
	}
	h := &history{t: t, program: p, start: played.start, server: s3test.Start(t), failovers: map[uint64]time.Time{}}
	h.ctx, h.stop = context.WithCancelCause(t.Context())
	h.writing, h.stopWriting = context.WithCancel(h.ctx)
	h.store, h.steadyStore = h.server.Hosted(t, drawStore(played.steps)), h.server.Hosted(t, s3test.Behaviour{})
	h.inbox = &inbox{log: h.logf, excuse: h.excuse}

	start := installation{prefix: "pg"}
	var err error
	if h.start.major != 0 {
		start.pgBin = testenv.PostgresMajor(t, h.start.major)
	} else {
		start.pgBin, err = postgres.FindBinDir(os.Getenv("HOLDFAST_PG_BINDIR"))
	}
	if err != nil {
		t.Skip(err)
	}
	for _, s := range played.steps {
		for _, a := range s.actions {
			start.release = cmp.Or(start.release, a.op.release)
			if a.op == majorUpgrade {
				h.newPGBin = testenv.PostgresMajor(t, newMajor)
				start.pgBin = testenv.UpgradablePostgres(t, oldMajor, h.newPGBin)
			}
		}
	}
	h.installation.Store(&start)

	if f := catch(h.openFiles); f != nil {
		t.Fatal(f)
	}
	return h
}

// drawStore draws the bucket's latency and the cost of its listings. The first step decides them,
// so that a replay of a history's beginning has the same bucket.
func drawStore(steps []step) s3test.Behaviour {
	b := s3test.Behaviour{RewriteAcceptEncoding: true}
	seed := crc32.ChecksumIEEE([]byte(formatSteps(steps[:min(1, len(steps))])))
	b.Draw(rand.New(rand.NewPCG(uint64(seed), 0)))
	return b
}

func (h *history) openFiles() {
	results, err := filepath.Abs(resultsDir)
	must(err)
	must(os.MkdirAll(results, 0o755))
	h.dir, err = os.MkdirTemp(results, path.Base(h.t.Name())+"-")
	must(err)
	h.log = h.logFile("history.log")
	h.credentials, err = os.ReadFile(h.server.CredentialsFile)
	must(err)
}

func (h *history) logFile(name string) *os.File {
	f, err := os.OpenFile(filepath.Join(h.dir, name), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	must(err)
	h.t.Cleanup(func() { _ = f.Close() })
	return f
}

func (h *history) logf(format string, args ...any) {
	line := time.Now().Format(clock) + " " + fmt.Sprintf(format, args...)
	fmt.Fprintln(h.log, line)
	if h.ctx.Err() == nil {
		fmt.Fprintln(h.t.Output(), line)
	}
}

func (h *history) next() int64 { return h.serial.Add(1) }

// keepEvidence saves what only the hosts have. A host that is off or hangs is left out.
func (h *history) keepEvidence() {
	save := func(name string, text []byte) { _ = os.WriteFile(filepath.Join(h.dir, name), text, 0o644) }
	save("messages.txt", fmt.Append(nil, h.inbox.all()))
	if h.site == nil {
		return
	}
	each(h.members(), func(m *member) {
		ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
		defer cancel()
		for name, script := range map[string]string{
			"postgres.log": "cat state/postgres.log",
			"status.txt":   "holdfast status --verbose; holdfast status --json; ls -l . pg state",
		} {
			out, _ := m.Run(ctx, place.Cmd{Path: "/bin/sh", Args: []string{"-c", script}, Env: h.environment(m)})
			save(m.Name()+"-"+name, out)
		}
	})
}

// perform runs one step, and then oracles 1 to 5.
func (h *history) perform(s step) {
	var acts []*act
	for _, a := range s.actions {
		next := &act{history: h, action: a, on: h.inRole(a.role), choices: a.variant, begin: a.op.run}
		if a.op.prepare != nil {
			next.begin = a.op.prepare(next)
		}
		next.shared = len(s.actions) > 1
		acts = append(acts, next)
	}
	if s.actions[0].lasting && len(acts) == 1 {
		h.awaitSilence()
	}
	if s.hasFault() {
		h.calendar.beginTrouble()
	}
	tested := false
	if len(acts) == 1 {
		tested = acts[0].performAlone(s.verdict)
	} else {
		h.performTogether(acts[0], acts[1])
	}
	if !h.calendar.troubled(since(time.Now())) {
		h.lastCalm = time.Now()
	}
	if !tested {
		h.testWhenGreen(s.verdict)
	}
	h.settle()
}

// settle waits for a healthy cluster, and checks what must hold between steps.
func (h *history) settle() {
	h.admissions.endStep(h.awaitHealthy())
	h.awaitWrites()
	h.calendar.endTrouble()
	h.checkDurability()
	h.checkLossInMessages()
	h.checkQuiet()
	h.markRestorePoint()
}

func (h *history) inRole(r role) *member {
	p := h.primary()
	switch standbys := h.others(p); r {
	case firstStandby:
		return standbys[0]
	case lastStandby:
		return standbys[len(standbys)-1]
	}
	return p
}

// performAlone tests the verdict before the undo too, if it is green. A brief fault may have gone
// unnoticed so far, and a power cut cannot be repeated until the verdict has caught up.
func (a *act) performAlone(v verdict) (tested bool) {
	began := time.Now()
	undo := a.begin(a)
	var key string
	if a.lasting {
		key = a.awaitTold(began)
	}
	a.hold()
	if briefFault := a.op.kind == fault && !a.lasting; undo != nil && (!briefFault || v != failoverVerdict) {
		tested = a.testIfGreen(v) && !briefFault
	}
	if undo != nil {
		undo()
	}
	if secondFault := tested && v == failoverVerdict; a.lasting && !secondFault {
		a.checkToldOnce(began, key)
	}
	return tested
}

// performTogether starts the second action shortly after the first. Neither waits for the other.
func (h *history) performTogether(first, second *act) {
	offsets := []time.Duration{0, 100 * time.Millisecond, 300 * time.Millisecond, time.Second, 3 * time.Second}
	first.otherClaims, second.otherClaims = second.op.claims, first.op.claims
	var both sync.WaitGroup
	for a, offset := range map[*act]time.Duration{first: 0, second: offsets[first.variant%len(offsets)]} {
		both.Go(func() {
			if f := catch(func() { h.sleep(offset); a.performBeside() }); f != nil {
				h.stop(f)
			}
		})
	}
	both.Wait()
	if f, failed := errors.AsType[*failure](context.Cause(h.ctx)); failed {
		panic(f)
	}
}

// performBeside expects no notification, because the other action may hide or end the fault.
func (a *act) performBeside() {
	undo := a.begin(a)
	if a.lasting {
		a.sleep(alarm.UsualDelay + notify.Interval)
	}
	a.hold()
	if undo != nil {
		undo()
	}
}

// hold lets a fault last. The longer times outlast the failure detection, or let symptoms be told.
func (a *act) hold() {
	switch {
	case a.lasting:
		a.sleep(choose(a, 0, alarm.UsualDelay, 2*alarm.UsualDelay))
	case a.op.kind == fault:
		a.sleep(choose[time.Duration](a, 200, 500, 1000, 2000, 4000, 7000, 12000) * time.Millisecond)
	}
}

// finish runs the checks that need the whole history.
func (h *history) finish() {
	h.logf("final checks")
	h.checkArchive()
	h.stopWriting()
	h.writers.Wait()
	h.checkEqualData()
	h.sleep(time.Until(h.lastCalm.Add(toldWithin)))
	h.awaitEnds()
	h.checkQuiet()
	h.checkLeftovers()
	h.checkLossInMessages()
}
