package postmaster

import (
	"cmp"
	"context"
	"errors"
	"io"
	"io/fs"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/node/instance/pgenv"
	"github.com/holdfast-db/holdfast/internal/sys/pulse"
)

// Log rotates and reads the Postgres log. The server appends to the file directly, so
// logging outlives the agent.
type Log struct {
	*pgenv.Env

	logMu sync.Mutex // serializes rotation
}

// maxLog is the size at which the log is rotated.
var maxLog int64 = 64 << 20

// RotateLoop keeps the log within its bounds while the server runs. It also calls onTick, which
// thus needs no timer of its own.
func (lg *Log) RotateLoop(ctx context.Context, onTick func()) {
	onTick()
	for pulse.Sleep(ctx, rotateInterval) {
		onTick()
		if err := lg.Rotate(); err != nil {
			lg.Log.Warn("cannot rotate Postgres log", "error", err)
		}
	}
}

const rotateInterval = 5 * time.Second

// Rotate copies and truncates a log that has reached maxLog, keeping one old file.
func (lg *Log) Rotate() error {
	lg.logMu.Lock()
	defer lg.logMu.Unlock()
	info, err := os.Stat(lg.LogPath())
	if errors.Is(err, fs.ErrNotExist) || err == nil && info.Size() < maxLog {
		return nil
	}
	if err != nil {
		return err
	}
	in, err := os.Open(lg.LogPath())
	if err != nil {
		return err
	}
	defer in.Close()
	out, err := os.OpenFile(lg.LogPath()+".1", os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	_, err = io.Copy(out, in)
	if err = errors.Join(err, out.Close()); err != nil {
		return errors.Join(err, os.Remove(out.Name())) // discard the partial copy
	}
	return os.Truncate(lg.LogPath(), 0) // the server uses O_APPEND
}

// FatalMessage returns the last FATAL or PANIC message of s, or a pointer to the log.
func (lg *Log) FatalMessage(s *Server) string {
	log, _ := lg.Tail(s)
	return cmp.Or(FatalIn(log, strconv.Itoa(s.PID)), "see "+lg.LogPath())
}

// Tail returns the end of what s has logged, and whether that is all of it.
func (lg *Log) Tail(s *Server) (log string, whole bool) {
	const most = 64 << 10
	f, err := os.Open(lg.LogPath())
	if err != nil {
		return "", false
	}
	defer f.Close()
	size, err := f.Seek(0, io.SeekEnd)
	if err != nil || s.logOffset < 0 || size < s.logOffset {
		return "", false
	}
	from := max(s.logOffset, size-most)
	data, _ := io.ReadAll(io.NewSectionReader(f, from, most))
	return string(data), from == s.logOffset
}

// LogTail reads what the server adds to its log.
type LogTail struct {
	mu   sync.Mutex
	path string
	at   int64
	rest string // incomplete last line
}

// NewLogTail returns a tail that starts at the present end of the server log.
func NewLogTail(en *pgenv.Env) *LogTail {
	t := &LogTail{path: en.LogPath()}
	t.Lines()
	return t
}

// Lines returns what was added since the last call, whole lines only.
func (t *LogTail) Lines() []string {
	t.mu.Lock()
	defer t.mu.Unlock()
	f, err := os.Open(t.path)
	if err != nil {
		return nil
	}
	defer f.Close()
	size, err := f.Seek(0, io.SeekEnd)
	if err != nil || size == t.at {
		return nil
	}
	if size < t.at {
		t.at, t.rest = 0, "" // it was rotated
	}
	const most = 1 << 20 // skip older lines if the log grows faster
	if size-t.at > most {
		t.at, t.rest = size-most, ""
	}
	data, err := io.ReadAll(io.NewSectionReader(f, t.at, size-t.at))
	if err != nil {
		return nil
	}
	t.at += int64(len(data))
	parts := strings.Split(t.rest+string(data), "\n")
	t.rest = parts[len(parts)-1]
	return parts[:len(parts)-1]
}

var (
	StartupFailed = regexp.MustCompile(`startup process \(PID (\d+)\) (?:exited with exit code 1|was terminated)`)
	logLevel      = regexp.MustCompile(`\b(LOG|FATAL|PANIC|DETAIL|HINT):  `)
)

// sessionErrors end one connection and say nothing about the server's exit.
var sessionErrors = []string{"the database system is ", "terminating ", "pg_hba.conf rejects", "could not connect to the primary"}

// FatalIn returns the last fatal error in a server's log with the lines that explain it, or "". It
// prefers the lines of a failed startup process, then those of pid.
func FatalIn(log, pid string) string {
	if m := StartupFailed.FindStringSubmatch(log); m != nil {
		pid = m[1]
	}
	byPID := pid != "" && strings.Contains(log, "["+pid+"]") // depends on log_line_prefix
	var notes, found []string
	explains := false
	for line := range strings.Lines(log) {
		m := logLevel.FindStringSubmatchIndex(line)
		if m == nil || byPID && !strings.Contains(line, "["+pid+"]") {
			continue
		}
		switch level, text := line[m[2]:m[3]], strings.TrimSpace(line[m[1]:]); {
		case strings.HasPrefix(text, "skipping missing configuration file"), strings.HasPrefix(text, "starting PostgreSQL"):
		case level == "LOG":
			notes, explains = append(notes, text), false
		case level == "DETAIL" || level == "HINT":
			if explains {
				found = append(found, text)
			}
		case slices.ContainsFunc(sessionErrors, func(s string) bool { return strings.Contains(text, s) }):
			explains = false
		default:
			found, explains = []string{level + ":  " + text}, true
			if causeIsLoggedFirst.MatchString(text) {
				found = append(found, notes[max(0, len(notes)-2):]...)
			}
		}
	}
	return strings.Join(found, "; ")
}

var causeIsLoggedFirst = regexp.MustCompile(`contains errors|could not load .*hba|could not create any`)
