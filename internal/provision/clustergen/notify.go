package clustergen

import (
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

// notifySection matches the key, and all up to the last indented line before the next key.
var notifySection = regexp.MustCompile(`(?m)^["']?notify["']?[ \t]*:.*\n((\n|#.*\n)*[ \t].*\n)*`)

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
