package rebuild

import (
	"bytes"
	"cmp"
	"regexp"
	"strconv"
	"time"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/archive/archiveapi"
	"github.com/holdfast-db/holdfast/internal/node/api"
)

// CloneProgress returns the progress of the running clone, or nil.
func (rb *Rebuilder) CloneProgress() *api.Copy {
	rb.mu.Lock()
	defer rb.mu.Unlock()
	if rb.copying == nil {
		return nil
	}
	c := *rb.copying
	return &c
}

func (rb *Rebuilder) setCloneProgress(c *api.Copy) {
	rb.mu.Lock()
	defer rb.mu.Unlock()
	rb.copying = c
	if c == nil {
		rb.timed = nil
		return
	} else if rb.timed == nil {
		rb.timed = archive.ProgressFunc(func(p archiveapi.Progress) { rb.copying.SecondsLeft = p.SecondsLeft }).Timed(time.Now)
	}
	rb.timed.Report(cmp.Or(c.Phase, strconv.FormatBool(c.Archive)), c.Done, c.Total)
}

var progressForm = regexp.MustCompile(`^\s*(\d+)/(\d+) kB \(`)

// progress splits a tool's stderr into progress reports and other messages.
type progress struct {
	tell func(done, total int64)
	line []byte
	rest bytes.Buffer // everything except progress lines
}

func (p *progress) Write(b []byte) (int, error) {
	p.line = append(p.line, b...)
	for {
		end := bytes.IndexAny(p.line, "\r\n")
		if end < 0 {
			return len(b), nil
		}
		line := p.line[:end+1]
		p.line = p.line[end+1:]
		if m := progressForm.FindSubmatch(line); m != nil {
			done, _ := strconv.ParseInt(string(m[1]), 10, 64)
			total, _ := strconv.ParseInt(string(m[2]), 10, 64)
			p.tell(done<<10, max(total, done)<<10)
			continue
		}
		p.rest.Write(line)
	}
}

func (p *progress) messages() string { return p.rest.String() + string(p.line) }
