package sqlite

import (
	"bufio"
	"context"
	"database/sql"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"time"
)

// The kinds of writer. A foreign writer is one that holdfast did not start.
const (
	cronJob        = "cron"    // opens a new connection for each commit
	busyConsole    = "console" // keeps its connection, and reconnects after several errors
	idleConnection = "idle"    // runs no query until it is told to end, and then commits once
	execJob        = "exec"    // a cron job that runs through `holdfast sqlite exec`
	ownApplication = "application"
)

const (
	writerPause       = 100 * time.Millisecond
	errorsToReconnect = 8
	readonlyError     = "attempt to write a readonly database"
)

// attempt is one line of the ledger: a commit that SQLite has acknowledged or refused.
type attempt struct {
	At    time.Time // of SQLite's answer
	Host  string
	Kind  string
	File  string
	Value string
	Error string
}

func (a attempt) acknowledged() bool { return a.Error == "" }

// gated reports whether the commit waits for a standby.
func (a attempt) gated() bool { return a.Kind == ownApplication || a.Kind == execJob }

// metSeal excludes the extended error codes, such as that for a file that has been renamed.
func (a attempt) metSeal() bool { return strings.HasSuffix(a.Error, readonlyError+" (8)") }

// foreignConnection belongs to a foreign writer's process.
type foreignConnection struct {
	path     string
	db       *sql.DB
	failures int
}

// connect opens the file without reading it. It never creates a database.
func (c *foreignConnection) connect() error {
	if c.db != nil {
		return nil
	}
	c.db, _ = sql.Open("sqlite", "file:"+c.path+"?_pragma=busy_timeout(5000)&mode=rw")
	c.db.SetMaxOpenConns(1)
	conn, err := c.db.Conn(context.Background())
	if err != nil {
		return err
	}
	return conn.Close() // the pool keeps it open
}

func (c *foreignConnection) disconnect() {
	_ = c.db.Close()
	c.db, c.failures = nil, 0
}

func (c *foreignConnection) insert(value string) error {
	err := c.connect()
	if err == nil {
		_, err = c.db.ExecContext(context.Background(), "INSERT INTO t (value) VALUES (?)", value)
	}
	if err != nil {
		c.failures++
	}
	return err
}

// runForeignWriter is the program `PROGRAM foreign KIND HOST LEDGER DB...`. It prints a line once it
// has connected, and ends when its standard input does.
func runForeignWriter(kind, host, ledgerPath string, paths []string) error {
	ledger, err := os.OpenFile(ledgerPath, os.O_APPEND|os.O_WRONLY, 0)
	if err != nil {
		return fmt.Errorf("open the ledger: %w", err)
	}
	var connections []*foreignConnection
	for _, path := range paths {
		c := &foreignConnection{path: path}
		_ = c.connect() // the first commit tries again, and records the error
		connections = append(connections, c)
	}
	fmt.Println("connected")
	input, ended := context.WithCancel(context.Background())
	defer ended()
	go func() { _, _ = io.Copy(io.Discard, os.Stdin); ended() }()
	if kind == idleConnection {
		<-input.Done()
	}
	for i := 0; i == 0 || input.Err() == nil; i++ {
		for _, c := range connections {
			a := attempt{Host: host, Kind: kind, File: filepath.Base(c.path), Value: fmt.Sprintf("%s-%d/%d", kind, os.Getpid(), i)}
			err := c.insert(a.Value)
			if err != nil {
				a.Error = err.Error()
			}
			a.At = time.Now()
			err = json.NewEncoder(ledger).Encode(a)
			if err != nil {
				return fmt.Errorf("append to the ledger: %w", err)
			}
			if kind != busyConsole || c.failures >= errorsToReconnect {
				c.disconnect()
			}
		}
		time.Sleep(writerPause)
	}
	return nil
}

// foreignWriter is such a process, as the test sees it.
type foreignWriter struct {
	end  func() // lets it finish its commit
	kill func()
}

func (f *fleet) startForeignWriter(h *host, kind, ledger string) foreignWriter {
	f.Helper()
	cmd := exec.CommandContext(f.Context(), f.self, "foreign", kind, h.address, ledger)
	for _, name := range f.files {
		cmd.Args = append(cmd.Args, h.beside(name).db)
	}
	cmd.Stderr, cmd.SysProcAttr = os.Stderr, &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	in, err := cmd.StdinPipe()
	f.check(err)
	out, err := cmd.StdoutPipe()
	f.check(err)
	f.check(cmd.Start())
	wait := sync.OnceValue(cmd.Wait)
	kill := func() { _ = cmd.Process.Kill(); _ = wait() }
	f.Cleanup(kill)
	_, err = bufio.NewReader(out).ReadString('\n')
	f.check(err)
	return foreignWriter{kill: kill, end: func() { f.check(in.Close()); f.check(wait()) }}
}
