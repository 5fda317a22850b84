package setupcmd

import (
	"regexp"

	"github.com/holdfast-db/holdfast/internal/infra/remote"
)

var plainWord = regexp.MustCompile(`^[\w./:@%+-]+$`)

// shellWord quotes a path in a command that the user is to paste, if it needs that.
func shellWord(path string) string {
	if plainWord.MatchString(path) {
		return path
	}
	return remote.Quote(path)
}
