package pgtest

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"math"
	"os"
	"os/exec"
	"sync"
)

// Init creates the data directory with initdb. Authentication is trust unless the options set
// another method.
func (s *Server) Init(options ...string) {
	s.T.Helper()
	s.makeDataDir()
	s.Run("initdb", append([]string{"-D", s.Data, "-A", "trust", "-U", s.User}, options...)...)
}

func (s *Server) makeDataDir() {
	s.T.Helper()
	s.check(os.Mkdir(s.Data, 0o700))
	s.chown(s.Data)
}

// templates has an entry for each combination of programs, user and initdb options.
var (
	templatesMu sync.Mutex
	templates   = map[string]*template{}
)

// template is a tar of a new data directory. The file has no name, so it ends with the process.
type template struct {
	mu   sync.Mutex
	file *os.File
}

// InitFromTemplate is a faster Init that flushes nothing. It runs initdb once per process for each
// set of options, and copies the result afterwards. The copies have the same system identifier.
func (s *Server) InitFromTemplate(options ...string) {
	s.T.Helper()
	key := fmt.Sprintf("%q %q %q", s.Bin, s.User, options)
	templatesMu.Lock()
	t := cmp.Or(templates[key], new(template))
	templates[key] = t
	templatesMu.Unlock()
	if t.create(s, options) {
		return
	}
	s.makeDataDir()
	s.tar("-x", io.NewSectionReader(t.file, 0, math.MaxInt64), nil)
}

// create initializes s and saves its data directory, unless the template exists already.
func (t *template) create(s *Server, options []string) (created bool) {
	s.T.Helper()
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.file != nil {
		return false
	}
	s.Init(append([]string{"--no-sync"}, options...)...)
	f, err := os.CreateTemp("", "pgt")
	s.check(err)
	s.check(os.Remove(f.Name()))
	s.tar("-c", nil, f)
	t.file = f
	return true
}

func (s *Server) tar(mode string, in io.Reader, out io.Writer) {
	s.T.Helper()
	program, err := exec.LookPath("tar")
	s.check(err)
	cmd := s.Command(context.Background(), program, mode, "-f", "-", "-C", s.Data, ".")
	cmd.Stdin, cmd.Stdout, cmd.Stderr = in, out, s.T.Output()
	s.check(cmd.Run())
}
