package clustergen

import (
	"cmp"
	"reflect"
	"slices"
	"strconv"
	"strings"

	"github.com/goccy/go-yaml"

	"github.com/holdfast-db/holdfast/internal/config"
)

// archiveYAML returns the archive sections of a data member's node.yaml.
func (s Spec) archiveYAML() string {
	text := "\n# Without an archive there are no backups. See docs/cluster/backups.md.\n# archive:\n#   url: s3://bucket/prefix\n#   full_every: " + fullEvery + "\n#   verify_every: " + verifyEvery + "\n"
	if s.Archive.URL != "" {
		plan := "WAL and a daily base backup go to URL/" + s.Name + " and stay for 14 days."
		if s.Archive.BackupEvery != "" { // inherited, like the retention
			plan = "WAL and base backups go to URL/" + s.Name + "."
		}
		text = "\n# " + plan + " Keep it identical on every node.\n" + archiveSection(s.Archive)
	}
	if s.FromArchive.URL != "" {
		text += "\n# The first node restores this archive at bootstrap. It is not read afterwards.\n" + section("from_archive", s.FromArchive)
	}
	return text
}

// verifyEvery is how often a new cluster tries a restore. A node.yaml without the key never does.
const verifyEvery = "7d"

// fullEvery is how often a new cluster takes a full backup. Without the key, every backup is full.
const fullEvery = "7d"

// archiveSection turns incremental backups and verification on, unless the user chose otherwise
// or no member could decrypt.
func archiveSection(a config.Archive) string {
	a.FullEvery = cmp.Or(a.FullEvery, fullEvery)
	if a.FullEvery == "off" {
		a.FullEvery = ""
	}
	switch {
	case a.VerifyEvery == "off":
		a.VerifyEvery = ""
	case a.VerifyEvery != "":
	case len(a.AgeRecipients) > 0 && a.AgeIdentityFile == "":
		return section("archive", a) + "  # Backups are not verified. For that, set age_identity_file and verify_every: " + verifyEvery + ".\n"
	default:
		a.VerifyEvery = verifyEvery
	}
	return section("archive", a)
}

// optionalSection returns "" for a value that is one of the defaults.
func optionalSection[T any](key string, value T, defaults ...T) string {
	if slices.ContainsFunc(defaults, func(d T) bool { return reflect.DeepEqual(value, d) }) {
		return ""
	}
	return "\n" + section(key, value)
}

func section[T any](key string, value T) string {
	text, _ := yaml.MarshalWithOptions(map[string]T{key: value}, yaml.IndentSequence(true), yaml.OmitZero(), exactStrings) // plain fields cannot fail
	return string(text)
}

// exactStrings quotes the strings that the library would write so that they read differently, such as "? x".
var exactStrings = yaml.CustomMarshaler(func(s string) ([]byte, error) {
	text, err := yaml.Marshal(s)
	var back map[string]string
	if err != nil || strings.Contains(s, "\n") || yaml.Unmarshal(append([]byte("key: "), text...), &back) != nil || back["key"] != s {
		return []byte(strconv.Quote(s)), nil //nolint:nilerr // quoting always works
	}
	return text, nil
})
