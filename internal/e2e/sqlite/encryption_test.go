package sqlite

import (
	"bytes"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"filippo.io/age"

	"github.com/holdfast-db/holdfast/internal/testutil/s3test"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// ageKey returns the flag for a new private key.
func (s *site) ageKey() (flag string, key *age.HybridIdentity) {
	key, err := age.GenerateHybridIdentity()
	s.check(err)
	file := filepath.Join(s.TempDir(), "key.txt")
	s.check(os.WriteFile(file, []byte(key.String()+"\n"), 0o600))
	return "--age-identity-file=" + file, key
}

// requireEncrypted returns the decrypted objects of a directory bucket, which are all but the records of the epochs.
func (s *site) requireEncrypted(key age.Identity, secret string) (contents []byte) {
	s.check(filepath.WalkDir(s.dir, func(path string, e fs.DirEntry, _ error) error {
		stored, err := os.ReadFile(path)
		if err != nil || strings.HasPrefix(e.Name(), ".upload-") {
			return nil //nolint:nilerr // a directory, or a compacted file
		}
		if bytes.Contains(stored, []byte(secret)) || strings.Contains(path, secret) {
			s.Errorf("%s reveals the application's data", path)
		}
		if plain, err := age.Decrypt(bytes.NewReader(stored), key); err == nil {
			data, _ := io.ReadAll(plain)
			contents = append(contents, data...)
		} else if !regexp.MustCompile(`/holdfast/(epochs/|outcomes/|latest$)`).MatchString(path) {
			s.Errorf("%s: %v", path, err)
		}
		return nil
	}))
	return contents
}

func TestEncryptedReplica(t *testing.T) {
	const secret = "Qx7Zp2Kw9Vb4"
	s := onDirectory(t)
	identity, key := s.ageKey()
	otherIdentity, other := s.ageKey()
	a := s.host().insert(secret)
	a.once(1, "needs --age-identity-file", "--age-recipient", key.Recipient().String())
	a.once(1, "add its public key", identity, "--age-recipient", other.Recipient().String())
	a.once(1, "invalid --age-recipient", identity, "--age-recipient", key.String())
	a.once(0, "", identity, "--age-recipient", key.Recipient().String(), "--age-recipient", other.Recipient().String())
	if !bytes.Contains(s.requireEncrypted(key, secret), []byte(secret)) {
		t.Error("the key opens no object with the row")
	}
	s.restored(otherIdentity).has(secret + " ")
	a.run(3, `"restorable": true`, "status", s.url, identity, "--verify", "--json")

	strangerIdentity, _ := s.ageKey()
	b := s.host()
	a.once(1, "give the private key")
	b.run(1, "give the private key", "restore", s.url, b.db)
	b.run(1, "give the private key", "status", s.url)
	b.run(1, "give the private key", "run", b.db, s.url, "--exec", "true")
	b.run(1, "no key in the age identity file", "follow", s.url, b.db, strangerIdentity)
	if code, _, stderr := b.try("restore", s.url, b.db, "--age-identity-file", key.String()); code != 1 || strings.Contains(stderr, key.String()) {
		t.Errorf("a key in place of its file: exit %d, %s", code, stderr)
	}

	plain := s.host().insert("b")
	plain.run(0, "", "replicate", plain.db, s.url+"2", "--exec", "true")
	plain.run(1, "is not encrypted", "replicate", plain.db, s.url+"2", "--exec", "true", identity)
	plain.run(0, "", "replicate", plain.db, s.url+"3", "--exec", "true", identity, "--force")

	s.check(filepath.WalkDir(filepath.Join(s.dir, "epoch-0000000001"), func(path string, e fs.DirEntry, err error) error {
		if err != nil || e.IsDir() {
			return err
		}
		info, err := e.Info()
		if err != nil {
			return err
		}
		return os.Truncate(path, info.Size()-40)
	}))
	a.run(3, "damaged", "status", s.url, identity, "--verify")
}

func TestChangeToAPostQuantumKey(t *testing.T) {
	s := onDirectory(t)
	old, err := age.GenerateX25519Identity() //nolint:staticcheck // age-keygen made these before 1.4
	s.check(err)
	_, next := s.ageKey()
	file := filepath.Join(s.TempDir(), "keys.txt")
	identity := "--age-identity-file=" + file
	s.check(os.WriteFile(file, []byte(old.String()+"\n"), 0o600))
	a := s.host().insert("a")
	a.once(0, "", identity)

	s.check(os.WriteFile(file, []byte(old.String()+"\n"+next.String()+"\n"), 0o600))
	a.once(1, "one kind", identity, "--age-recipient", old.Recipient().String(), "--age-recipient", next.Recipient().String())
	a.insert("b").once(0, "", identity)
	s.requireEncrypted(old, "Qx7Zp2Kw9Vb4") // for a host that has only the old key yet
	a.insert("c").once(0, "", identity, "--age-recipient", next.Recipient().String())
	s.restored(identity).has("a b c ")
}

func TestRestoreToATimeNamesTheMissingKey(t *testing.T) {
	s := onDirectory(t)
	oldIdentity, old := s.ageKey()
	nextIdentity, next := s.ageKey()
	both := filepath.Join(s.TempDir(), "keys.txt")
	s.check(os.WriteFile(both, []byte(old.String()+"\n"+next.String()+"\n"), 0o600))
	s.host().insert("a").once(0, "", oldIdentity)
	then := time.Now().Format(time.RFC3339Nano)
	s.host().insert("b").once(0, "", "--force", "--age-identity-file", both, "--age-recipient", next.Recipient().String())
	s.restored(nextIdentity).has("b ")
	c := s.host()
	c.run(1, "no key in the age identity file opens epoch 1", "restore", s.url, c.db, nextIdentity, "--to-time", then)
}

func TestVerifyReadsOtherFiles(t *testing.T) {
	s := onDirectory(t)
	a := s.host().insert("a")
	s.check(os.WriteFile(filepath.Join(filepath.Dir(a.db), "upload.pdf"), []byte("contents"), 0o600))
	a.run(0, "", "replicate", filepath.Dir(a.db), s.url, "--exec", "true")
	a.run(3, `"restorable": true`, "status", s.url, "--verify", "--json") // the primary has stopped
	objects, _ := filepath.Glob(filepath.Join(s.dir, "contents/*/*"))
	if len(objects) != 1 {
		t.Fatalf("the bucket has %q", objects)
	}
	s.check(os.WriteFile(objects[0], []byte("CONTENTS"), 0o600))
	a.run(3, `such as "upload.pdf"`, "status", s.url, "--verify")
	s.check(os.Remove(objects[0]))
	a.run(3, `"restorable": false`, "status", s.url, "--verify", "--json")
}

func TestEncryptionCoversOtherFiles(t *testing.T) {
	testenv.SkipUnlessLong(t)
	const secret = "Qx7Zp2Kw9Vb4"
	s := onDirectory(t)
	identity, key := s.ageKey()
	a, upload := s.host().insert("a"), strings.Repeat(secret, 100_000)
	s.check(os.WriteFile(filepath.Join(filepath.Dir(a.db), secret+".pdf"), []byte(upload), 0o600))
	a.run(0, "", "replicate", filepath.Dir(a.db), s.url, "--exec", "true", identity)
	if !bytes.Contains(s.requireEncrypted(key, secret), []byte(upload)) {
		t.Error("the key opens no object with the file")
	}
	b := s.restoredDirectory(identity)
	if got, err := os.ReadFile(filepath.Join(filepath.Dir(b.db), secret+".pdf")); string(got) != upload {
		t.Errorf("the restored file has %d bytes: %v", len(got), err)
	}
}

// A failover builds on a base, which the store copies, and Litestream compacts what it has downloaded.
func TestEncryptedFailover(t *testing.T) {
	testenv.SkipUnlessLong(t)
	f := onS3(t, s3test.Start).fleet("app.db", "queue.db")
	identity, _ := f.ageKey()
	f.flags = []string{identity}
	a := f.launch(f.add().ballast(10)).healthy()
	b := f.launch(f.add()).isSynchronous()
	f.replicated()
	f.powerCut(a)
	f.losesNothing(a)
	safe := f.commit()
	b.syncAnswers("", "", 200, "")
	f.holds(f.restoredFiles(identity), []commit{safe})
	f.await("the copy of the base", func() bool {
		_, out, _ := b.try("status", f.url, identity, "--verify", "--json")
		return strings.Contains(out, `"restorable": true`) && !strings.Contains(out, `"linked"`)
	})
	if log := a.output() + b.output(); strings.Contains(log, "compaction failed") || strings.Contains(log, "damaged") {
		t.Error("the log has an error")
	}
}
