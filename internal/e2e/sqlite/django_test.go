package sqlite

import (
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/testutil/s3test"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// Django creates and migrates its databases under holdfast, and survives a power cut, a deploy and a second power cut.
func TestDjango(t *testing.T) {
	testenv.SkipUnlessLong(t)
	if exec.CommandContext(t.Context(), "/usr/bin/python3", "-c", "import django").Run() != nil {
		testenv.SkipMissing(t, "python3-django", "`make deps-long` installs it")
	}
	for name, files := range map[string][]string{"one file": fourFiles[:1], "four files": fourFiles} {
		t.Run(name, func(t *testing.T) {
			f := onS3(t, s3test.Start).fleet(files...)
			project, err := filepath.Abs("testdata/shop.py")
			f.check(err)
			sites := map[*host]*host{}
			f.command = func(h *host) string {
				sites[h] = &host{site: f.site, address: fmt.Sprint("127.0.0.1:", testenv.Port(t))}
				return fmt.Sprintf("export DATABASES='%s' STORAGE='%s'; /usr/bin/python3 %[3]s migrate -v0 && /usr/bin/python3 %[3]s runserver %s",
					strings.Join(files, " "), filepath.Dir(h.db), project, sites[h].address)
			}
			f.start(2)
			for round, event := range []string{"power cut", "deploy", "power cut"} {
				old := f.primary(nil)
				sites[old].answers("/count/none", 200, "0").answers(fmt.Sprint("/add/", round), 200, "added")
				f.ready()
				undo := events[event](f, old)
				sites[f.primary(old)].answers(fmt.Sprint("/count/", round), 200, fmt.Sprint(len(files)))
				undo()
				f.ready()
			}
		})
	}
}
