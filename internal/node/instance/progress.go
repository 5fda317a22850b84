package instance

import (
	"bytes"
	"regexp"
	"strconv"

	"github.com/holdfast-db/holdfast/internal/cluster"
)

// Copy is the progress of a clone.
type Copy struct {
	From  cluster.NodeID `json:"from"`
	Done  int64          `json:"done_bytes"`
	Total int64          `json:"total_bytes"` // as pg_basebackup estimates it; 0: not known yet

	Archive bool `json:"archive,omitempty"` // the data comes from the archive, and only later WAL from From
}

// cloneProgress returns the progress of the running clone, or nil.
func (rb *rebuilder) cloneProgress() *Copy {
	rb.mu.Lock()
	defer rb.mu.Unlock()
	if rb.copying == nil {
		return nil
	}
	c := *rb.copying
	return &c
}

func (rb *rebuilder) setCloneProgress(c *Copy) {
	rb.mu.Lock()
	defer rb.mu.Unlock()
	rb.copying = c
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
