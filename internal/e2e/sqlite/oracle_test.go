package sqlite

import (
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

// fate says where an acknowledged commit may be.
type fate int

const (
	inDatabase fate = iota
	inKeptFile      // or in the database
	destroyed       // or anywhere
)

// allowance excuses the commits of a period from being in the database.
type allowance struct {
	fate        fate
	host, file  string // empty for all
	from, until time.Time
	gatedFrom   time.Time // when a user destroyed the file; nothing else excuses a gated commit
}

func (w allowance) covers(a attempt) bool {
	onHost := w.host == "" || w.host == a.Host
	inFile := w.file == "" || w.file == a.File
	inPeriod := !a.At.Before(w.from) && !a.At.After(w.until)
	afterDestruction := w.fate == destroyed && a.At.After(w.gatedFrom)
	return onHost && inFile && inPeriod && (afterDestruction || !a.gated())
}

// history is a fleet with foreign writers on every host, and a ledger of their commits.
// Its oracle is that each commit of any process is either refused or in the final database.
type history struct {
	*fleet
	ledger     string
	writers    map[*host]map[string]foreignWriter // by kind
	inodes     map[string]os.FileInfo             // by path
	allowances []allowance
	excused    map[attempt]fate // the commits that an audit has missed in the database
	control    *control         // may be nil
}

// withForeignWriters starts the writers on the fleet's running hosts.
func (f *fleet) withForeignWriters() *history {
	f.Helper()
	y := &history{
		fleet: f, ledger: filepath.Join(f.TempDir(), "ledger"),
		writers: map[*host]map[string]foreignWriter{}, excused: map[attempt]fate{},
	}
	f.check(os.WriteFile(y.ledger, nil, 0o600))
	f.replicated()
	y.inodes = f.statFiles()
	for _, h := range f.hosts {
		y.restartWriters(h)
	}
	y.awaitWriters()
	return y
}

func (y *history) killWriters(h *host) {
	for _, w := range y.writers[h] {
		w.kill()
	}
}

// restartWriters replaces the writers of a host. Its idle connection stays unused.
func (y *history) restartWriters(h *host) {
	y.killWriters(h)
	y.writers[h] = map[string]foreignWriter{}
	for _, kind := range []string{cronJob, busyConsole, idleConnection} {
		y.writers[h][kind] = y.startForeignWriter(h, kind, y.ledger)
	}
	if h.program == "" { // a release has no exec
		y.writers[h][execJob] = y.startExecJob(h, y.ledger)
	}
}

// useIdleConnection has the host's idle connection commit, and opens another.
func (y *history) useIdleConnection(h *host) {
	y.writers[h][idleConnection].end()
	y.writers[h][idleConnection] = y.startForeignWriter(h, idleConnection, y.ledger)
}

// awaitWriters waits until each host's cron job and console have tried again, and those of the primary have succeeded.
func (y *history) awaitWriters() {
	y.Helper()
	began, primary := time.Now(), y.primary(nil)
	for _, h := range y.hosts {
		for _, kind := range []string{cronJob, busyConsole} {
			y.await(fmt.Sprintf("a commit of the %s at %s", kind, h.address), func() bool {
				return slices.ContainsFunc(y.foreignAttempts(began), func(a attempt) bool {
					return a.Host == h.address && a.Kind == kind && (a.acknowledged() || h != primary)
				})
			})
		}
	}
	y.await("a commit through exec", func() bool {
		return primary.program != "" || slices.ContainsFunc(y.foreignAttempts(began), func(a attempt) bool { return a.gated() && a.acknowledged() })
	})
}

func (y *history) foreignAttempts(since time.Time) (all []attempt) {
	text, err := os.ReadFile(y.ledger)
	y.check(err)
	for _, line := range slices.Backward(strings.SplitAfter(string(text), "\n")) {
		if !strings.HasSuffix(line, "\n") { // it is being written
			continue
		}
		var a attempt
		y.check(json.Unmarshal([]byte(line), &a))
		if a.At.Before(since) {
			break
		}
		all = append(all, a)
	}
	slices.Reverse(all)
	return all
}

// attempts returns the ledger and the application's commits.
func (y *history) attempts() []attempt { return y.attemptsSince(time.Time{}) }

func (y *history) attemptsSince(since time.Time) []attempt {
	all := y.foreignAttempts(since)
	for _, c := range y.commits() {
		if time.Unix(0, c.at).Before(since) {
			continue
		}
		for _, name := range y.files {
			all = append(all, attempt{At: time.Unix(0, c.at), Host: c.host, Kind: ownApplication, File: name, Value: c.value})
		}
	}
	return all
}

func (y *history) fateOf(a attempt) fate {
	allowed := y.excused[a]
	for _, w := range y.allowances {
		if w.covers(a) {
			allowed = max(allowed, w.fate)
		}
	}
	return allowed
}

// loss is an acknowledged commit that is not where it must be.
type loss struct {
	attempt
	kept bool
}

// losses compares the attempts with a host's databases, and with the kept files of all hosts.
func (y *history) losses(attempts []attempt, database *host) (lost []loss) {
	y.Helper()
	for _, name := range y.files {
		present := setOf(database.beside(name).rows())
		var files []*host
		for _, h := range y.hosts {
			files = append(files, h.beside(name))
		}
		kept := setOf(y.keptRows(files...))
		for _, a := range attempts {
			if a.File != name {
				continue
			}
			if a.metSeal() && present[a.Value] {
				y.Errorf("a refused commit is in the database: %+v", a)
			}
			if !a.acknowledged() || present[a.Value] {
				continue
			}
			allowed := y.fateOf(a)
			if allowed == destroyed || allowed == inKeptFile && kept[a.Value] {
				y.excused[a] = allowed
			} else {
				lost = append(lost, loss{a, kept[a.Value]})
			}
		}
	}
	return lost
}

func setOf(rows string) map[string]bool {
	set := map[string]bool{}
	for value := range strings.FieldsSeq(rows) {
		set[value] = true
	}
	return set
}

func (y *history) requireNoLoss(lost []loss) {
	y.Helper()
	if len(lost) > 0 {
		y.Fatalf("%s. The first are:\n%+v", describeLosses(lost), lost[:min(len(lost), 5)])
	}
}

func describeLosses(lost []loss) string {
	byKind, nowhere := map[string]int{}, 0
	for _, l := range lost {
		byKind[l.Kind]++
		if !l.kept {
			nowhere++
		}
	}
	return fmt.Sprintf("%d acknowledged commits are lost (%v), and %d of them are in no kept file", len(lost), byKind, nowhere)
}

// audit checks every commit so far against the primary, and ends the allowances. Every host must have its role.
func (y *history) audit() {
	y.Helper()
	y.awaitWriters()
	attempts := y.attempts()
	y.requireNoLoss(y.losses(attempts, y.primary(nil)))
	y.allowances = nil
	if y.control != nil {
		y.control.requireNoBetter(y.excused)
	}
}

func (f *fleet) statFiles() map[string]os.FileInfo {
	f.Helper()
	files := map[string]os.FileInfo{}
	for _, h := range f.hosts {
		for _, name := range f.files {
			info, err := os.Stat(h.beside(name).db)
			f.check(err)
			files[h.beside(name).db] = info
		}
	}
	return files
}

// requireSameFiles fails if a database has another inode than in an earlier result of statFiles.
func (f *fleet) requireSameFiles(before map[string]os.FileInfo) {
	f.Helper()
	for path, info := range f.statFiles() {
		if !os.SameFile(info, before[path]) {
			f.Fatalf("%s was replaced", path)
		}
	}
}

// end stops the writers, and returns the commits that a restore from the bucket lacks.
func (y *history) end() []loss {
	y.Helper()
	for _, writers := range y.writers {
		for _, w := range writers {
			w.end()
		}
	}
	attempts := y.attempts()
	y.commit() // this one may have begun earlier
	y.replicated()
	counts := map[string]int{}
	for _, a := range attempts {
		counts[a.Kind+" "+a.outcome()]++
	}
	for _, key := range slices.Sorted(maps.Keys(counts)) {
		y.Logf("%s: %d", key, counts[key])
	}
	return y.losses(attempts, y.restoredFiles())
}

func (a attempt) outcome() string {
	switch {
	case a.acknowledged():
		return "acknowledged"
	case a.metSeal():
		return "refused by the seal"
	}
	return "failed with " + a.Error
}

// finish ends the history and applies the oracle, which proves nothing unless commits were both acknowledged and refused.
func (y *history) finish() {
	y.Helper()
	y.requireNoLoss(y.end())
	y.requireSameFiles(y.inodes)
	gated := slices.DeleteFunc(slices.Collect(maps.Keys(y.excused)), func(a attempt) bool { return !a.gated() })
	y.Logf("%d commits were lost to faults, %d of them gated", len(y.excused), len(gated))
	attempts := y.attempts()
	for _, kind := range []string{cronJob, busyConsole, idleConnection} {
		own := slices.DeleteFunc(slices.Clone(attempts), func(a attempt) bool { return a.Kind != kind })
		if !slices.ContainsFunc(own, attempt.metSeal) {
			y.Errorf("the seal refused no commit of the kind %s", kind)
		}
		// An idle connection may have read the seal when it opened the file.
		if kind != idleConnection && !slices.ContainsFunc(own, attempt.acknowledged) {
			y.Errorf("no commit of the kind %s was acknowledged", kind)
		}
	}
}
