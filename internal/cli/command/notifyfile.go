package command

import (
	"errors"
	"fmt"
	"strings"

	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/infra/notify"
)

// NotifyFileUsage describes --notify. It takes a file, because other users can see arguments.
const NotifyFileUsage = "YAML `file` with a notify section, which says whom to tell of alarms"

// LoadNotify reads the file of --notify. It returns no settings for an empty name.
func LoadNotify(file string) (notify.Settings, error) {
	if file == "" {
		return notify.Settings{}, nil
	}
	if strings.Contains(file, "://") {
		return notify.Settings{}, errors.New("--notify takes a file, because the URL is a secret: write `notify: {webhook: \"URL\"}` into one")
	}
	text, err := config.ReadFile(file)
	if err != nil {
		return notify.Settings{}, fmt.Errorf("--notify: %w", err)
	}
	return config.ParseNotify(file, text)
}
