package sqlite

import (
	"context"
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/sys/wait"
	"github.com/holdfast-db/holdfast/internal/testutil/s3test"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// shop is a fleet that runs the Django project in testdata.
type shop struct {
	*fleet
	project string
	sites   map[*host]*host // the web server of each host
}

func (f *fleet) shop() *shop {
	project, err := filepath.Abs("testdata/shop.py")
	f.check(err)
	s := &shop{fleet: f, project: project, sites: map[*host]*host{}}
	f.command = func(h *host) string {
		s.sites[h] = &host{site: f.site, address: fmt.Sprint("127.0.0.1:", testenv.Port(f))}
		return fmt.Sprintf("export DATABASES='%s' STORAGE='%s'; /usr/bin/python3 %[3]s migrate -v0 && /usr/bin/python3 %[3]s runserver %s",
			strings.Join(f.files, " "), filepath.Dir(h.db), project, s.sites[h].address)
	}
	return s
}

// manage returns a management command that runs outside holdfast.
func (s *shop) manage(h *host, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(s.Context(), "/usr/bin/python3", append([]string{"-u", s.project}, args...)...)
	cmd.Env = []string{"DATABASES=" + strings.Join(s.files, " "), "STORAGE=" + filepath.Dir(h.db)}
	return cmd
}

const evaluateLines = `
import sys
from django.contrib.auth.models import Group
for line in sys.stdin:
    try:
        print(eval(line))
    except Exception as e:
        print(repr(e))
`

// shell starts `manage.py shell`, which prints the value of each line.
func (s *shop) shell(h *host) shell {
	return s.startShell(s.manage(h, "shell", "-c", evaluateLines), "'end'")
}

// job is one run of the cron job.
type job struct {
	name    string
	commits int // one for each database, until an error
	output  string
}

// cron runs the job on every host again and again. end waits for one more run on each, and returns all runs.
func (s *shop) cron() (end func() []job) {
	var (
		mu      sync.Mutex
		jobs    []job
		running sync.WaitGroup
	)
	run := func(h *host) {
		name := fmt.Sprint("job-", time.Now().UnixNano())
		var errs strings.Builder
		cmd := s.manage(h, "job", name)
		cmd.Stderr = &errs
		aliases, _ := cmd.Output()
		mu.Lock()
		defer mu.Unlock()
		jobs = append(jobs, job{name, len(strings.Fields(string(aliases))), errs.String()})
	}
	ctx, cancel := context.WithCancel(s.Context())
	s.Cleanup(running.Wait)
	for _, h := range s.hosts {
		running.Go(func() {
			for more := true; more; more = wait.Sleep(ctx, 200*time.Millisecond) {
				run(h)
			}
			run(h)
		})
	}
	return func() []job {
		cancel()
		running.Wait()
		return jobs
	}
}

// deployBesideCron requires that the new primary has exactly the commits that the jobs were acknowledged.
func (s *shop) deployBesideCron(old *host) {
	end := s.cron()
	events["deploy"](s.fleet, old)
	site := s.sites[s.primary(old)]
	s.ready()
	var succeeded, refused int
	for _, j := range end() {
		site.answers("/count/"+j.name, 200, fmt.Sprint(j.commits))
		switch {
		case j.commits == len(s.files):
			succeeded++
		case strings.Contains(j.output, readonlyError):
			refused++
		default:
			s.Logf("a job failed: %s", j.output)
		}
	}
	if succeeded == 0 || refused == 0 {
		s.Errorf("%d jobs succeeded and %d were refused, want some of each", succeeded, refused)
	}
}

// Django creates and migrates its databases under holdfast, and survives a power cut, a deploy and a second power cut.
// Every host has a cron job during the deploy, and a shell stays open on the first standby.
func TestDjango(t *testing.T) {
	testenv.SkipUnlessLong(t)
	if exec.CommandContext(t.Context(), "/usr/bin/python3", "-c", "import django").Run() != nil {
		testenv.SkipMissing(t, "python3-django", "`make deps-long` installs it")
	}
	for name, files := range map[string][]string{"one file": fourFiles[:1], "four files": fourFiles} {
		t.Run(name, func(t *testing.T) {
			s := onS3(t, s3test.Start).fleet(files...).shop()
			standby := s.start(2)[1]
			shell := s.shell(standby)
			for round, event := range []string{"power cut", "deploy", "power cut"} {
				old := s.primary(nil)
				s.sites[old].answers("/count/none", 200, "0").answers(fmt.Sprint("/add/", round), 200, "added")
				s.await("the new row in the shell", func() bool { return shell(fmt.Sprintf("Group.objects.filter(name='%d').count()", round)) == "1" })
				if old != standby {
					standby.shellAnswers(shell, "Group.objects.create(name='shell')", readonlyError)
				}
				s.ready()
				undo := nothing
				if event == "deploy" {
					s.deployBesideCron(old)
				} else {
					undo = events[event](s.fleet, old)
				}
				s.sites[s.primary(old)].answers(fmt.Sprint("/count/", round), 200, fmt.Sprint(len(files)))
				undo()
				s.ready()
			}
		})
	}
}
