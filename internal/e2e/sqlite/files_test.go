package sqlite

import (
	"errors"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"

	"github.com/holdfast-db/holdfast/internal/infra/bucket"
)

// tryInsert commits on a new connection.
func (h *host) tryInsert(value string) error {
	db := h.open("rw")
	defer func() { _ = db.Close() }()
	_, err := db.ExecContext(h.Context(), "INSERT INTO t (value) VALUES (?)", value)
	return err
}

// requireSealError fails unless err is SQLite's answer to a write to a sealed file.
func (s *site) requireSealError(err error) {
	s.Helper()
	if err == nil || !strings.Contains(err.Error(), readonlyError) {
		s.Fatalf("the write gave %v, want %q", err, readonlyError)
	}
}

func (h *host) refusesWrites() *host {
	h.Helper()
	h.requireSealError(h.tryInsert("refused"))
	return h
}

func (h *host) unseal() *host {
	h.Helper()
	h.host().run(0, "Unsealed "+h.db+".", "unseal", h.db)
	return h
}

// tamper commits to a running standby's file, after it has erased the seal as no SQLite connection can.
func (h *host) tamper(value string) *host {
	h.Helper()
	h.await("a write to the standby", func() bool { // its next update seals it again
		// Closing the file in this process would release the locks of its connections.
		erase := exec.CommandContext(h.Context(), "dd", "of="+h.db, "bs=1", "seek=18", "conv=notrunc,nocreat")
		erase.Stdin = strings.NewReader("\x02")
		h.check(erase.Run())
		return h.tryInsert(value) == nil
	})
	return h
}

var keptSuffix = regexp.MustCompile(`\.(old-[0-9T.]+|modified|replicated)$`)

// keepsNothing requires that the host has no kept file, and no link to an earlier one.
func (h *host) keepsNothing() *host {
	h.Helper()
	_ = filepath.WalkDir(filepath.Dir(h.db), func(path string, _ fs.DirEntry, _ error) error {
		if keptSuffix.MatchString(path) || strings.HasPrefix(filepath.Base(path), "orphan-") {
			h.Errorf("the host kept %s", path)
		}
		return nil
	})
	return h
}

// keptRows returns the rows of the kept files of one database, on these hosts and in the bucket.
// It reads copies, because holdfast leaves an open file where it is.
func (s *site) keptRows(hosts ...*host) (rows string) {
	s.Helper()
	copies := s.TempDir()
	defer func() { _ = os.RemoveAll(copies) }()
	for _, h := range hosts {
		dir, err := os.MkdirTemp(copies, "host")
		s.check(err)
		files, _ := filepath.Glob(h.db + ".*")
		_ = exec.CommandContext(s.Context(), "cp", append(files, dir)...).Run() // a missing file has moved to the bucket, which is read next
	}
	s.downloadKeptFiles(filepath.Join(copies, "bucket"))
	s.check(filepath.WalkDir(copies, func(path string, _ fs.DirEntry, err error) error {
		if keptSuffix.ReplaceAllString(filepath.Base(path), "") == filepath.Base(hosts[0].db) {
			rows += " " + (&host{site: s, db: path}).rows()
		}
		return err
	}))
	return rows
}

func (s *site) downloadKeptFiles(dir string) {
	s.Helper()
	const prefix = "holdfast/kept/"
	if s.s3 == nil {
		_ = exec.CommandContext(s.Context(), "cp", "-r", filepath.Join(s.dir, prefix), dir).Run() // there may be none
		return
	}
	b, err := bucket.Open(s.Context(), s.s3.Options("app"))
	s.check(err)
	objects, err := b.List(s.Context(), prefix, "")
	s.check(err)
	for _, o := range objects {
		body, err := b.Get(s.Context(), o.Key)
		s.check(err)
		data, err := io.ReadAll(body)
		s.check(errors.Join(err, body.Close()))
		path := filepath.Join(dir, o.Key)
		s.check(os.MkdirAll(filepath.Dir(path), 0o700))
		s.check(os.WriteFile(path, data, 0o600))
	}
}

// restoredFiles restores the fleet's file or directory.
func (f *fleet) restoredFiles(flags ...string) *host {
	f.Helper()
	if len(f.files) > 1 {
		return f.restoredDirectory(flags...)
	}
	return f.restored(flags...)
}
