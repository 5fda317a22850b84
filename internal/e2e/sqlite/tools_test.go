package sqlite

import (
	"archive/zip"
	"errors"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// tools are what backups and deploys do in the application's directory. $1 is an empty directory elsewhere.
var tools = []string{
	`test -z "$(find . ! -type f ! -type d)"`,
	`test "$(du -sk . | cut -f1)" -lt 4000`,
	`test "$(find . | wc -l)" -lt 100`,
	`cp -a . "$1"`,
	`test -z "$(tar -cf "$1/tar" . 2>&1)"`,
	`python3 -c 'import shutil, sys; shutil.copytree(".", sys.argv[1] + "/copy")' "$1"`,
	`chown -R "$(id -u)" . && chmod -R g+rX .`,
	`find . -exec touch -c {} +`,
	`mkdir .stage && cp app.db .stage && mv .stage "$1"`,
	`sqlite3 -cmd '.timeout 5000' app.db ".backup app.db.bak" && gzip -f app.db.bak`,
	`sqlite3 -cmd '.timeout 5000' app.db "VACUUM INTO 'backup.sqlite3'" && sleep 2 && gzip -f backup.sqlite3 && sleep 4`,
	`sqlite3 -cmd '.timeout 5000' app.db "VACUUM; PRAGMA optimize; PRAGMA wal_checkpoint"`,
}

func TestToolsWorkInTheApplicationsDirectory(t *testing.T) {
	testenv.SkipUnlessLong(t)
	for layout, files := range map[string][]string{"file": fourFiles[:1], "directory": fourFiles[:2]} {
		t.Run(layout, func(t *testing.T) {
			f := onDirectory(t).fleet(files...)
			f.command = func(*host) string { return "exec sleep 1000" }
			a := f.add().insert("a")
			f.launch(a).healthy()
			dir := filepath.Dir(a.db)
			// PocketBase backs its directory up like this. Litestream's own files come and go.
			if err := zip.NewWriter(io.Discard).AddFS(os.DirFS(dir)); err != nil && !errors.Is(err, fs.ErrNotExist) {
				t.Error("zip:", err)
			}
			testenv.Program(t, "python3")
			testenv.Program(t, "sqlite3")
			for _, script := range tools {
				cmd := exec.CommandContext(t.Context(), "sh", "-c", script, "sh", t.TempDir())
				cmd.Dir = dir
				if out, err := cmd.CombinedOutput(); err != nil {
					t.Errorf("%s: %v: %s", script, err, out)
				}
			}
			a.run(4, "already the primary", "promote", f.path(a))
			a.insert("b").healthy()
			if strings.Count(a.output(), "application started") != 1 || strings.Contains(a.output(), "alarm raised") {
				t.Error("the application was restarted, or an alarm was raised")
			}
		})
	}
}
