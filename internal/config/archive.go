package config

import (
	"errors"
	"fmt"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/infra/bucket"
)

// Archive configures WAL archiving and backups. The zero value turns them off.
type Archive struct {
	bucket.Options `yaml:",inline"`

	Location        string   `yaml:"location,omitempty"` // compared with the members' zones; default: Region
	AgeRecipients   []string `yaml:"age_recipients,omitempty"`
	AgeIdentityFile string   `yaml:"age_identity_file,omitempty"`
	Compression     string   `yaml:"compression,omitempty"` // of full backups: zstd, which is the default, or Gzip

	// Policy parses these.
	Interval    string `yaml:"interval,omitempty"`
	CheckEvery  string `yaml:"check_every,omitempty"`
	BackupEvery string `yaml:"backup_every,omitempty"`
	FullEvery   string `yaml:"full_every,omitempty"`
	BackupAt    string `yaml:"backup_at,omitempty"`
	VerifyEvery string `yaml:"verify_every,omitempty"`
	VerifyDir   string `yaml:"verify_dir,omitempty"`
	Keep        int    `yaml:"keep,omitempty"`
	KeepFor     string `yaml:"keep_for,omitempty"`

	CopyTo ArchiveCopy `yaml:"copy_to,omitempty" config:"url"`
}

// ArchiveCopy is a second archive that follows the first.
type ArchiveCopy struct {
	bucket.Options `yaml:",inline"`

	Location string `yaml:"location,omitempty"`
	Interval string `yaml:"interval,omitempty"`
}

// FromArchive is the archive that a new cluster restores instead of running initdb.
// Its URL ends in the source cluster's name.
type FromArchive struct {
	bucket.Options `yaml:",inline"`

	AgeIdentityFile string `yaml:"age_identity_file,omitempty"`
	ToTime          string `yaml:"to_time,omitempty"`
	ToLSN           string `yaml:"to_lsn,omitempty"`
	ToName          string `yaml:"to_name,omitempty"`
	BeforeXID       int64  `yaml:"before_xid,omitempty"`

	AcceptLoss []string `yaml:"accept_loss,omitempty"` // see restore.Losses
}

// Gzip is the Compression that barman can read.
const Gzip = "gzip"

// DefaultVerifyDir is where trial restores go without archive.verify_dir.
const DefaultVerifyDir = "/var/tmp"

// ArchivePolicy is the parsed schedule and retention. A zero period means never.
type ArchivePolicy struct {
	Interval, CopyInterval   time.Duration
	CheckEvery               time.Duration
	BackupEvery, VerifyEvery time.Duration
	FullEvery                time.Duration  // scheduled backups in between are incremental; zero makes all full
	BackupAt                 *time.Duration // after midnight UTC; nil counts from the last backup
	VerifyDir                string
	Keep                     int // with KeepFor also zero, nothing is pruned
	KeepFor                  time.Duration
}

func (a *Archive) setDefaults() {
	setDefault(&a.Interval, "250ms")
	setDefault(&a.CheckEvery, "15s")
	setDefault(&a.BackupEvery, "24h")
	setDefault(&a.FullEvery, "off")
	setDefault(&a.VerifyEvery, "off")
	setDefault(&a.VerifyDir, DefaultVerifyDir)
	if a.Keep == 0 && a.KeepFor == "" {
		a.Keep, a.KeepFor = 2, "14d"
	}
	if a.CopyTo.URL != "" {
		setDefault(&a.CopyTo.Interval, "1min")
	}
}

// Policy returns the schedule and retention. It cannot fail for a parsed file.
func (a Archive) Policy() (ArchivePolicy, error) {
	const year = 365 * 24 * time.Hour
	a.setDefaults()
	p := ArchivePolicy{Keep: a.Keep, VerifyDir: a.VerifyDir}
	if strings.EqualFold(a.KeepFor, "forever") {
		p.Keep, a.KeepFor = 0, ""
	}
	for _, f := range []struct {
		key, text   string
		into        *time.Duration
		least, most time.Duration
		optional    bool
		advice      string
	}{
		{"interval", a.Interval, &p.Interval, 10 * time.Millisecond, time.Minute, false, "10ms to 1min"},
		{"copy_to.interval", a.CopyTo.Interval, &p.CopyInterval, time.Second, 24 * time.Hour, false, "1s to 24h"},
		{"check_every", a.CheckEvery, &p.CheckEvery, time.Second, time.Hour, false, "1s to 1h"},
		{"backup_every", a.BackupEvery, &p.BackupEvery, time.Second, year, true, "1s to 365d, or off"},
		{"full_every", a.FullEvery, &p.FullEvery, time.Second, year, true, "1s to 365d, or off"},
		{"verify_every", a.VerifyEvery, &p.VerifyEvery, time.Second, year, true, "1s to 365d, or off"},
		{"keep_for", a.KeepFor, &p.KeepFor, time.Second, 100 * year, false, "a period such as 14d, or forever"},
	} {
		if on, err := parseBool(f.text); f.text == "" || f.optional && err == nil && !on {
			continue
		}
		d, err := ParseDuration(f.text)
		if err != nil || d < f.least || d > f.most {
			return p, at("archive."+f.key, fmt.Errorf("invalid duration %q; use %s", clip(f.text), f.advice))
		}
		*f.into = d
	}
	if a.BackupAt != "" {
		t, err := time.Parse("15:04", strings.TrimSuffix(a.BackupAt, " UTC"))
		if err != nil {
			return p, at("archive.backup_at", fmt.Errorf("invalid time %q; use hours and minutes in UTC, such as 02:30", clip(a.BackupAt)))
		}
		p.BackupAt = new(time.Duration(t.Hour())*time.Hour + time.Duration(t.Minute())*time.Minute)
	}
	return p, nil
}

func (n *Node) validateArchive() error {
	a, from := n.Archive, n.FromArchive
	_, err := a.Policy()
	err = first(
		n.checkBucket("archive", a.Options, !reflect.ValueOf(a).IsZero()), err,
		n.checkBucket("archive.copy_to", a.CopyTo.Options, a.CopyTo != ArchiveCopy{}),
		n.checkBucket("from_archive", from.Options, !reflect.ValueOf(from).IsZero()),
		absolute("archive.age_identity_file", a.AgeIdentityFile), absolute("archive.verify_dir", a.VerifyDir),
		absolute("from_archive.age_identity_file", from.AgeIdentityFile))
	same := func(o bucket.Options, suffix string) bool {
		return o.Endpoint == a.Endpoint && strings.TrimRight(o.URL, "/") == strings.TrimRight(a.URL, "/")+suffix
	}
	_, recipientsErr := bucket.ParseRecipients(a.AgeRecipients)
	switch p, _ := a.Policy(); {
	case err != nil || a.URL == "":
		return err
	case a.Keep < 1 && n.source.has("archive.keep"):
		return at("archive.keep", errors.New("use 1 or more backups; to keep all, set keep_for: forever"))
	case !slices.Contains([]string{"", "zstd", Gzip}, a.Compression):
		return at("archive.compression", errors.New("use zstd, or gzip for backups that barman can read"))
	case recipientsErr != nil:
		return at("archive.age_recipients", recipientsErr)
	case same(a.CopyTo.Options, ""):
		return at("archive.copy_to", errors.New("this is the archive itself; use another bucket"))
	case same(from.Options, "/"+n.Cluster):
		return at("archive.url", errors.New("the new cluster cannot write to the archive that it restores; use another prefix or cluster name"))
	case p.VerifyEvery > 0 && len(a.AgeRecipients) > 0 && a.AgeIdentityFile == "":
		return at("archive.verify_every", errors.New("verifying an encrypted archive needs the private key; set archive.age_identity_file"))
	}
	return nil
}

func (n *Node) checkBucket(key string, o bucket.Options, used bool) error {
	if !used {
		return nil
	}
	if o.URL == "" {
		return at(key+".url", errors.New("missing: s3://bucket/prefix or file:///absolute/path"))
	}
	if dir := o.Directory(); dir != "" && (inside(dir, n.Run) || inside(dir, n.Postgres.Data)) {
		return at(key+".url", errors.New("a reboot or a reclone would delete this directory; use one outside run and postgres.data"))
	}
	return first(at(key+".url", bucket.Options{URL: o.URL}.Validate()), at(key+".endpoint", o.Validate()),
		absolute(key+".ca_file", o.CAFile), absolute(key+".credentials_file", o.CredentialsFile))
}

func (n *Node) validateReplicationPort() error {
	self, _ := n.Self()
	port := n.Postgres.ReplicationPort
	if suffix := fmt.Sprint(":", port); port < 0 || port > 65535 || strings.HasSuffix(self.Postgres, suffix) || strings.HasSuffix(self.Address, suffix) {
		return at("postgres.replication_port", errors.New("use a port that neither Postgres nor the agent uses, such as 5433"))
	}
	return nil
}

// CheckAgeIdentity checks archive.age_identity_file on this host. Archiving needs to read it, and verification needs a key that fits.
func (n *Node) CheckAgeIdentity() error {
	const key = "archive.age_identity_file"
	a := n.Archive
	if self, _ := n.Self(); self.Witness || a.AgeIdentityFile == "" {
		return nil
	}
	private, err := bucket.ReadAgeIdentity(a.AgeIdentityFile)
	if err != nil {
		return n.At(key, err)
	}
	policy, _ := a.Policy()
	recipients, _ := bucket.ParseRecipients(a.AgeRecipients) // the parser of node.yaml has checked both
	verifiesEncrypted := policy.VerifyEvery > 0 && len(recipients) > 0
	if verifiesEncrypted && !bucket.Opens(private, recipients) {
		return n.At(key, errors.New("none of its keys belongs to archive.age_recipients, so new backups could not be verified: add the private key of one of them"))
	}
	return nil
}

func absolute(key, path string) error {
	if path != "" && !filepath.IsAbs(path) {
		return at(key, errors.New("use an absolute path"))
	}
	return nil
}
