package sqlite

import (
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

const loadPause = 5 * time.Millisecond

// task is what a test has the application do besides its commits.
type task struct{ DB, Query string }

// runLoad is the application `PROGRAM load SYNCHRONOUS DB...`. It keeps its connections, commits to every
// database every few milliseconds, outlasts errors, and runs the jobs that appear in $JOBS.
func runLoad(synchronous string, paths []string) error {
	if os.Getenv("UNDUMPABLE") != "" { // as after a change of user
		if err := unix.Prctl(unix.PR_SET_DUMPABLE, 0, 0, 0, 0); err != nil {
			return fmt.Errorf("forbid inspection: %w", err)
		}
	}
	ledger, err := os.OpenFile(os.Getenv("COMMIT_LOG"), os.O_APPEND|os.O_WRONLY, 0)
	if err != nil {
		return fmt.Errorf("open the ledger: %w", err)
	}
	var connections []*sql.DB
	for _, path := range paths {
		db, _ := sql.Open("sqlite", "file:"+path+"?_pragma=busy_timeout(20000)&_pragma=journal_mode(WAL)&_pragma=synchronous("+synchronous+")")
		connections = append(connections, db)
	}
	stop := make(chan os.Signal, 1)
	if os.Getenv("GRACEFUL") != "" { // it finishes its commit, as a web server finishes its requests
		signal.Notify(stop, unix.SIGTERM)
	}
	for i := range 100000 {
		if len(stop) > 0 {
			return errors.New("stopped")
		}
		value := fmt.Sprintf("%d/%d", os.Getpid(), i)
		var failures error
		for _, db := range connections {
			_, err := db.ExecContext(context.Background(), schema+"INSERT INTO t (value) VALUES (?)", value)
			failures = errors.Join(failures, err)
		}
		logCommit(ledger, value, failures)
		if err := runJob(os.Getenv("JOBS")); err != nil {
			return err
		}
		time.Sleep(loadPause)
	}
	return errors.New("no test lasts this long")
}

// logCommit appends an acknowledged commit to the ledger that all hosts share.
func logCommit(ledger *os.File, value string, failure error) {
	if failure != nil {
		fmt.Fprintln(os.Stderr, "failed commit:", failure)
		return
	}
	fmt.Fprintln(ledger, time.Now().UnixNano(), os.Getpid(), value, os.Getenv("COMMIT_HOST"))
}

// runJob leaves the job's connection open, because the last one to close would run a checkpoint.
func runJob(dir string) error {
	text, _ := os.ReadFile(filepath.Join(dir, "job"))
	if len(text) == 0 {
		return nil
	}
	var j task
	if err := errors.Join(json.Unmarshal(text, &j), os.Remove(filepath.Join(dir, "job"))); err != nil {
		return fmt.Errorf("take a job: %w", err)
	}
	db, _ := sql.Open("sqlite", "file:"+j.DB+"?_pragma=busy_timeout(20000)")
	_, err := db.ExecContext(context.Background(), j.Query)
	return writeWhole(filepath.Join(dir, "result"), fmt.Append(nil, err))
}

func writeWhole(path string, text []byte) error {
	if err := os.WriteFile(path+".tmp", text, 0o600); err != nil {
		return err
	}
	return os.Rename(path+".tmp", path)
}

// loaded makes runLoad the application of the fleet, which must have no host yet.
func (f *fleet) loaded(synchronous string) *fleet {
	f.workload, f.jobs = "load "+synchronous, f.TempDir()
	f.env = append(f.env, "JOBS="+f.jobs)
	return f
}

// submit has the primary's application run a query on a database.
func (f *fleet) submit(on *host, query string) {
	f.Helper()
	text, err := json.Marshal(task{on.db, query})
	f.check(err)
	f.check(os.RemoveAll(filepath.Join(f.jobs, "result")))
	f.check(writeWhole(filepath.Join(f.jobs, "job"), text))
}

// perform is submit that returns as soon as SQLite has acknowledged the query.
func (f *fleet) perform(on *host, query string) {
	f.Helper()
	f.submit(on, query)
	var result []byte
	for began := time.Now(); len(result) == 0 && time.Since(began) < patience; time.Sleep(time.Millisecond) {
		result, _ = os.ReadFile(filepath.Join(f.jobs, "result"))
	}
	if string(result) != "<nil>" {
		f.Fatalf("%s: the result is %q", query, result)
	}
}

// commitsMore waits for n further commits.
func (f *fleet) commitsMore(n int) {
	f.Helper()
	want := len(f.commits()) + n
	f.await(fmt.Sprint(n, " commits"), func() bool { return len(f.commits()) >= want })
}

// losesNothing waits until another host than old commits, and requires that it has every acknowledged commit.
func (f *fleet) losesNothing(old *host) (successor *host) {
	f.Helper()
	successor = f.primary(old)
	f.commit()
	f.holds(successor, f.commits())
	for _, name := range f.files {
		successor.beside(name).isIntact()
	}
	return successor
}

func (h *host) isIntact() {
	h.Helper()
	db := h.open("ro")
	defer func() { _ = db.Close() }()
	var verdict string
	h.check(db.QueryRowContext(h.Context(), "PRAGMA integrity_check").Scan(&verdict))
	if !strings.EqualFold(verdict, "ok") {
		h.Fatalf("%s is corrupt: %s", h.db, verdict)
	}
}
