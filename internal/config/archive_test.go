package config

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"filippo.io/age"
)

const nodeWithoutArchive = `cluster: shop
node: a
state: /state
run: /run/shop
identity: /etc/shop
members: [{name: a, address: "10.0.0.1:7400", postgres: "10.0.0.1:5432"}]
postgres: {data: /data}
`

func TestArchiveRetention(t *testing.T) {
	for text, want := range map[string][2]int{ // backups, days
		"s3://b": {2, 14},
		"{url: s3://b, keep: 5, copy_to: s3://c}":   {5, 0},
		"{url: s3://b, keep_for: 30 days}":          {0, 30},
		"{url: s3://b, keep: 5, keep_for: Forever}": {0, 0},
	} {
		n, err := ParseNode("node.yaml", []byte(nodeWithoutArchive+"archive: "+text))
		if err != nil {
			t.Fatal(err)
		}
		if p, _ := n.Archive.Policy(); n.Archive.URL != "s3://b" || [2]int{p.Keep, int(p.KeepFor / (24 * time.Hour))} != want {
			t.Errorf("%s: %+v", text, p)
		}
	}
}

func TestInvalidArchive(t *testing.T) {
	for text, want := range map[string]string{
		"{region: x}":                         "missing",
		"gs://b":                              "s3://bucket/prefix",
		"file:///data/backups":                "would delete",
		"{url: s3://b, interval: 250}":        "archive.interval",
		"{url: s3://b, keep_for: off}":        "forever",
		"{url: s3://b, keep: -1}":             "archive.keep",
		"{url: s3://b, keep: 0}":              "archive.keep",
		"{url: s3://b, backup_at: '25:00'}":   "02:30",
		"{url: s3://b, credentials_file: x}":  "absolute path",
		"{url: s3://b, copy_to: s3://b/}":     "the archive itself",
		"{url: s3://b, age_recipients: age1}": "age-keygen",
		"s3://b\nfrom_archive: s3://b/shop":   "cannot write to the archive that it restores",
	} {
		if _, err := ParseNode("node.yaml", []byte(nodeWithoutArchive+"archive: "+text)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %q", text, err, want)
		}
	}
}

func TestRecipientsAreOfOneKind(t *testing.T) {
	classic, _ := age.GenerateX25519Identity() //nolint:staticcheck // age-keygen made these before 1.4
	hybrid, _ := age.GenerateHybridIdentity()
	parse := func(keys ...string) error {
		_, err := ParseNode("node.yaml", []byte(nodeWithoutArchive+"archive: {url: s3://b, age_recipients: ["+strings.Join(keys, ", ")+"]}"))
		return err
	}
	for _, key := range []string{classic.Recipient().String(), hybrid.Recipient().String()} {
		if err := parse(key, key); err != nil {
			t.Errorf("%.10s: %v", key, err)
		}
	}
	if err := parse(classic.Recipient().String(), hybrid.Recipient().String()); err == nil || !strings.Contains(err.Error(), "one kind") {
		t.Errorf("a classic and a post-quantum key: %v", err)
	}
}

func TestErrorsHidePrivateKeys(t *testing.T) {
	key, _ := age.GenerateHybridIdentity()
	secret := key.String()
	for _, setting := range []string{"age_recipients: ", "age_identity_file: ", "age_identity_file: /", "age_identity: "} {
		n, err := ParseNode("node.yaml", []byte(nodeWithoutArchive+"archive:\n  url: s3://b\n  "+setting+secret))
		if err == nil {
			err = n.CheckAgeIdentity()
		}
		if err == nil || strings.Contains(err.Error(), secret[20:30]) {
			t.Errorf("%s: %v", setting, err)
		}
	}
}

func TestVerificationNeedsAKeyThatFits(t *testing.T) {
	key, _ := age.GenerateHybridIdentity()
	other, _ := age.GenerateHybridIdentity()
	file := filepath.Join(t.TempDir(), "key.txt")
	if err := os.WriteFile(file, []byte(key.String()), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		recipient          *age.HybridIdentity
		file, verify, want string
	}{
		{key, file, "7d", "<nil>"},
		{other, file, "off", "<nil>"}, // the key of earlier backups
		{other, file, "7d", "none of its keys"},
		{key, file + ".missing", "off", "no such file"},
	} {
		section := fmt.Sprintf("archive: {url: s3://b, age_recipients: %s, age_identity_file: %s, verify_every: %s}", c.recipient.Recipient(), c.file, c.verify)
		n, err := ParseNode("node.yaml", []byte(nodeWithoutArchive+section))
		if err != nil {
			t.Fatal(err)
		}
		if got := fmt.Sprint(n.CheckAgeIdentity()); !strings.Contains(got, c.want) {
			t.Errorf("got %.200s, want %q", got, c.want)
		}
	}
}
