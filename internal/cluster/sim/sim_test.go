package sim

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"runtime/debug"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

var (
	schedules = flag.Int("schedules", 0, "how many schedules to run; 0: 300, with HOLDFAST_SOAK 10,000, with -short 100")
	firstSeed = flag.Uint64("seed", 1, "the first seed; with HOLDFAST_SOAK the default is random")
	workers   = flag.Int("workers", 1, "how many schedules run at a time")
	mutant    = flag.String("mutation", "", "run with this mutation; needs -tags mutations")
	verbose   = flag.Bool("log", false, "write the log of the first failing schedule")
	tally     = flag.String("tally", "", "a file to which this run is added as a piece of a longer one; the sum is printed")
	revision  = flag.String("revision", "", "of the source: pieces of different ones are not added up")
	having    = flag.String("having", "", "only schedules with a fault of this kind, such as leave")
	keep      = flag.Bool("keep", false, "keep the first failing schedule, shrunk, in testdata")
)

// sayEvery is how often a long run says how far it is.
const sayEvery = time.Minute

func TestMain(m *testing.M) {
	debug.SetGCPercent(3200) // much garbage, little that lives
	flag.Parse()
	seedGiven := false
	flag.Visit(func(f *flag.Flag) { seedGiven = seedGiven || f.Name == "seed" })
	if testenv.Soak() && !seedGiven {
		*firstSeed = 1 + rand.Uint64N(1<<40)
		fmt.Printf("the first seed is %d; repeat this run with -seed %[1]d\n", *firstSeed)
	}
	os.Exit(m.Run())
}

func count() int {
	switch {
	case *schedules > 0:
		return *schedules
	case testing.Short():
		return 100
	}
	return testenv.Rounds(300, 10000)
}

// TestSim runs schedules against the core and reports speed and coverage.
func TestSim(t *testing.T) {
	m := mutation(t)
	cover := NewCoverage()
	began := time.Now()
	n := count()
	type outcome struct {
		s Schedule
		r Result
	}
	outcomes := make(chan outcome)
	stop := make(chan struct{})
	var wg sync.WaitGroup
	for first := range *workers {
		wg.Go(func() {
			for i := first; i < n; i += *workers {
				s := Generate(*firstSeed + uint64(i))
				if *having != "" && !slices.ContainsFunc(s.Faults, func(f Fault) bool { return f.What == *having }) {
					continue
				}
				s.Mutation = m
				select {
				case outcomes <- outcome{s, Run(s, nil)}:
				case <-stop:
					return
				}
			}
		})
	}
	go func() { wg.Wait(); close(outcomes) }()
	done, failures, said := 0, 0, began
	for o := range outcomes {
		done++
		cover.Add(o.r.Cover)
		if time.Since(said) >= sayEvery {
			said = time.Now()
			fmt.Fprintf(os.Stderr, "%d of %d schedules in %s, %.0f a second, %d failed, %d kinds never reached yet\n", done, n,
				time.Since(began).Round(time.Second), float64(done)/time.Since(began).Seconds(), failures, len(cover.Missing()))
		}
		if o.r.Broken == "" || failures >= 10 {
			continue
		}
		failures++
		t.Errorf("seed %d at %d ms: %s", o.s.Seed, o.r.At, o.r.Broken)
		if failures == 1 {
			kept(t, Shrink(o.s))
		}
		if failures == 10 {
			close(stop)
		}
	}
	part := piece{Revision: *revision, Seed: *firstSeed, Schedules: done, Failed: failures, Seconds: time.Since(began).Seconds(), Cover: cover}
	t.Log(part)
	if *tally != "" {
		whole, err := addTally(*tally, part)
		if err != nil {
			t.Fatal(err)
		}
		t.Logf("all pieces in %s: %s", *tally, whole)
		part = whole
	}
	t.Log(part.Cover.Report())
	if missing := part.Cover.Missing(); part.Schedules >= 10000 && len(missing) > 0 {
		t.Errorf("never reached in %d schedules: %v", part.Schedules, missing)
	}
}

// kept says how to play a failure again, and keeps it as a test if asked to.
func kept(t *testing.T, s Schedule) {
	r := Run(s, nil)
	text := "# " + r.Broken + "\n" + s.String()
	t.Logf("shrunk to\n%s", text)
	if *verbose {
		Run(s, func(at int64, text string) { fmt.Fprintf(os.Stderr, "%6d  %s\n", at, text) })
	}
	if *keep {
		name := fmt.Sprintf("testdata/found-%d.txt", s.Seed)
		if err := os.WriteFile(name, []byte(text), 0o644); err != nil {
			t.Error(err)
		}
	}
}

// TestKept plays the schedules that once failed. Each file says what it found.
func TestKept(t *testing.T) {
	files, err := filepath.Glob("testdata/*.txt")
	if err != nil || len(files) < 5 {
		t.Fatalf("%d kept schedules, %v", len(files), err)
	}
	neighbours := uint64(4)
	if count() >= 1000 {
		neighbours = 20
	}
	for _, f := range files {
		t.Run(filepath.Base(f), func(t *testing.T) {
			text, err := os.ReadFile(f)
			if err != nil {
				t.Fatal(err)
			}
			s, err := Parse(string(text))
			if err != nil {
				t.Fatal(err)
			}
			// Its neighbours too: after a change of the core, chance falls otherwise.
			for i := range neighbours {
				n := s
				n.Seed += i
				if r := Run(n, nil); r.Broken != "" {
					t.Errorf("with seed %d at %d ms: %s", n.Seed, r.At, r.Broken)
				}
			}
		})
	}
}

func TestScheduleText(t *testing.T) {
	for seed := uint64(1); seed < 200; seed++ {
		s := Generate(seed)
		back, err := Parse(s.String())
		if err != nil {
			t.Fatal(err)
		}
		if back.String() != s.String() {
			t.Fatalf("seed %d reads back as\n%s, was\n%s", seed, back, s)
		}
	}
	for _, bad := range []string{"nonsense", "fault at=x", "cluster seed=1"} {
		if _, err := Parse(bad); err == nil {
			t.Errorf("%q is taken for a schedule", bad)
		}
	}
}

// TestRunIsDetermined plays schedules twice: the same log, to the letter.
func TestRunIsDetermined(t *testing.T) {
	for seed := uint64(1); seed <= 20; seed++ {
		var logs [2]string
		for i := range logs {
			Run(Generate(seed), func(at int64, text string) { logs[i] += fmt.Sprintf("%d %s\n", at, text) })
		}
		if logs[0] != logs[1] {
			t.Fatalf("seed %d runs in two ways", seed)
		}
	}
}
