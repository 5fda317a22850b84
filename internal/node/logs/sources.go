package logs

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"regexp"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// Query selects entries.
type Query struct {
	Since  time.Time
	Follow bool
}

// Local returns the logs of the member on this host.
func Local(c *config.Node, q Query) []Source {
	agent := &journal{Query: q, node: c.Node, unit: "holdfast-node@" + path.Base(c.Identity) + ".service"}
	server := &serverLog{Query: q, node: c.Node, path: filepath.Join(c.State, "postgres.log")}
	return []Source{agent.read, server.read}
}

// journal is the agent's log under systemd.
type journal struct {
	Query
	node, unit string
	position   string // the argument of journalctl that selects what has not been sent
}

func (j *journal) read(ctx context.Context, send func(Entry)) error {
	j.position = fmt.Sprintf("--since=@%d", j.Since.Unix())
	err := j.run(ctx, send)
	if err == nil && j.Follow {
		send(Entry{})
		err = j.run(ctx, send, "--follow", "--no-tail")
	}
	if err != nil {
		return fmt.Errorf("read the agent's log with journalctl: %w", err)
	}
	return nil
}

func (j *journal) run(ctx context.Context, send func(Entry), args ...string) error {
	cmd := exec.CommandContext(ctx, "journalctl", append(args, "--quiet", "--all", "--output=json", "--output-fields=MESSAGE", "--unit="+j.unit, j.position)...)
	out, err := cmd.StdoutPipe()
	if err != nil {
		return err
	}
	if err := cmd.Start(); err != nil {
		return err
	}
	for lines := bufio.NewReader(out); ; {
		line, err := lines.ReadBytes('\n')
		if err != nil {
			return cmd.Wait()
		}
		var r struct {
			Cursor  string          `json:"__CURSOR"`
			Micros  int64           `json:"__REALTIME_TIMESTAMP,string"`
			Message json.RawMessage `json:"MESSAGE"`
		}
		if json.Unmarshal(line, &r) == nil {
			j.position = "--after-cursor=" + r.Cursor
			send(Entry{time.UnixMicro(r.Micros), j.node, "agent", agentTime.ReplaceAllString(journalText(r.Message), "")})
		}
	}
}

var agentTime = regexp.MustCompile(`^time=\S+ `)

// journalText decodes a field, which is a list of bytes if it is not printable.
func journalText(field json.RawMessage) string {
	var text string
	if json.Unmarshal(field, &text) == nil {
		return text
	}
	var data []byte
	_ = json.Unmarshal(field, &data) // null is an empty message
	return string(data)
}

// serverLog is postgres.log, which the agent copies to postgres.log.1 and then truncates.
type serverLog struct {
	Query
	node, path string
	last       time.Time // of the latest line that had one
}

func (s *serverLog) read(ctx context.Context, send func(Entry)) error {
	if _, err := s.readFrom(s.path+".1", 0, send); err != nil {
		return err
	}
	offset, err := s.readFrom(s.path, 0, send)
	if !s.Follow {
		return err
	}
	send(Entry{})
	for err == nil && wait.Sleep(ctx, followInterval/2) {
		if info, statErr := os.Stat(s.path); statErr == nil && info.Size() < offset {
			_, _ = s.readFrom(s.path+".1", offset, send) // the rest, unless a person has emptied the log
			offset = 0
		}
		offset, err = s.readFrom(s.path, offset, send)
	}
	return err
}

// readFrom sends the complete lines after offset, and returns their end. A line without a time has that of the one before.
func (s *serverLog) readFrom(name string, offset int64, send func(Entry)) (int64, error) {
	file, err := os.Open(name)
	if errors.Is(err, fs.ErrNotExist) {
		return offset, nil
	} else if err != nil {
		return offset, fmt.Errorf("read Postgres's log: %w", err)
	}
	defer file.Close()
	info, err := file.Stat()
	if err != nil || info.ModTime().Before(s.Since) {
		return offset, err
	}
	for lines := bufio.NewReader(io.NewSectionReader(file, offset, max(info.Size()-offset, 0))); ; {
		line, err := lines.ReadString('\n')
		if errors.Is(err, io.EOF) {
			return offset, nil
		} else if err != nil {
			return offset, err
		}
		offset += int64(len(line))
		at, text, hasTime := cutTime(strings.TrimRight(line, "\n"))
		if hasTime {
			s.last = at
		}
		if at = s.last; at.IsZero() { // log_line_prefix has no time
			at = info.ModTime()
		}
		if !at.Before(s.Since) {
			send(Entry{at, s.node, "postgres", text})
		}
	}
}

// serverTime matches %m and %t of log_line_prefix. A line that continues a message begins with a tab.
var serverTime = regexp.MustCompile(`^([^\t]{0,80}?)(\d{4}-\d\d-\d\d \d\d:\d\d:\d\d(?:\.\d+)?) ([A-Z]{2,5}|[-+]\d\d(?:\d\d)?)\b ?`)

// cutTime knows UTC, offsets and the abbreviations of this host's zone.
func cutTime(line string) (at time.Time, rest string, ok bool) {
	m := serverTime.FindStringSubmatch(line)
	if m == nil {
		return at, line, false
	}
	for _, zone := range []string{"-0700", "-07", "MST"} {
		if at, err := time.ParseInLocation(time.DateTime+" "+zone, m[2]+" "+m[3], time.Local); err == nil {
			return at, m[1] + line[len(m[0]):], true
		}
	}
	return at, line, false
}
