package clustergen

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/infra/notify"
)

const (
	notifyComment = "# Who is told of alarms. These URLs and passwords are secrets.\n"
	notifyExample = "# Without this, alarms show only in status and metrics. See docs/notifications.md.\n# notify:\n#   webhook: URL\n#   ping: URL\n"
)

// sectionPattern matches a key, and all up to the last indented line before the next key.
func sectionPattern(key string) *regexp.Regexp {
	return regexp.MustCompile(`(?m)^["']?` + key + `["']?[ \t]*:.*\n((\n|#.*\n)*[ \t].*\n)*`)
}

var notifySection = sectionPattern("notify")

// WithNotify returns a node.yaml with its notify section set to s. The rest keeps its comments and layout.
func WithNotify(file string, text []byte, s notify.Settings) ([]byte, error) {
	old, err := config.ParseNode(file, text)
	if err != nil {
		return nil, err
	}
	want := *old
	want.Notify = s
	if len(old.Differs(&want)) == 0 {
		return text, nil
	}
	edited := strings.TrimRight(strings.ReplaceAll(string(text), "\r\n", "\n"), "\n") + "\n"
	if at := notifySection.FindStringIndex(edited); at != nil {
		edited = edited[:at[0]] + section("notify", s) + edited[at[1]:]
	} else {
		edited = strings.Replace(edited, "\n"+notifyExample, "", 1) + "\n" + notifyComment + section("notify", s)
	}
	got, err := config.ParseNode(file, []byte(edited))
	if err != nil || slices.ContainsFunc(got.Differs(&want), func(key string) bool { return key != "notify" }) || section("notify", got.Notify) != section("notify", s) {
		return nil, fmt.Errorf("%s: cannot edit a file of this layout: set its notify section by hand", file)
	}
	return []byte(edited), nil
}

// WithArchive returns a node.yaml with its archive section set to a. The rest keeps its comments and layout.
func WithArchive(file string, text []byte, a config.Archive) ([]byte, error) {
	return editArchive(file, text, func(config.Archive) config.Archive { return a }, func(_ string, a config.Archive) string {
		if a.URL == "" {
			return ""
		}
		return section("archive", a)
	})
}

var (
	retentionKey = regexp.MustCompile(`(?m)^[ \t]+keep(_for)?[ \t]*:.*\n`)
	firstIndent  = regexp.MustCompile(`\n([ \t]+)[^\s#]`)
)

// WithRetention returns a node.yaml with the values that are not zero. One without an archive stays as it is.
func WithRetention(file string, text []byte, keep int, keepFor string) ([]byte, error) {
	c, err := config.ParseNode(file, text)
	if err != nil {
		return nil, err
	}
	if c.Archive.URL == "" {
		return text, nil
	}
	change := func(a config.Archive) config.Archive { return a.WithRetention(keep, keepFor) }
	return editArchive(file, text, change, func(old string, a config.Archive) string {
		indent := firstIndent.FindStringSubmatch(old)
		if indent == nil { // it is written on one line
			return section("archive", a)
		}
		edited := retentionKey.ReplaceAllString(old, "")
		if a.Keep != 0 {
			edited += fmt.Sprintf("%skeep: %d\n", indent[1], a.Keep)
		}
		if a.KeepFor != "" {
			edited += fmt.Sprintf("%skeep_for: %q\n", indent[1], a.KeepFor)
		}
		return edited
	})
}

// editArchive replaces the text of the section, and checks that the file then means what change returns.
func editArchive(file string, text []byte, change func(config.Archive) config.Archive, render func(old string, a config.Archive) string) ([]byte, error) {
	old, err := config.ParseNode(file, text)
	if err != nil {
		return nil, err
	}
	want := change(old.Archive)
	same := func(a config.Archive) bool { return section("archive", a) == section("archive", want) }
	if same(old.Archive) {
		return text, nil
	}
	edited := strings.TrimRight(strings.ReplaceAll(string(text), "\r\n", "\n"), "\n") + "\n"
	at := sectionPattern("archive").FindStringIndex(edited)
	if at == nil {
		at = []int{len(edited), len(edited)}
	}
	edited = edited[:at[0]] + render(edited[at[0]:at[1]], want) + edited[at[1]:]
	got, err := config.ParseNode(file, []byte(edited))
	if err != nil || !same(got.Archive) || slices.ContainsFunc(got.Differs(old), func(key string) bool { return key != "archive" }) {
		return nil, errors.Join(fmt.Errorf("%s: cannot edit this file: set its archive section by hand", file), err)
	}
	return []byte(edited), nil
}
