package sqlite

import (
	"context"
	"errors"
	"fmt"
	"io/fs"

	"github.com/holdfast-db/holdfast/internal/infra/notify"
	"github.com/holdfast-db/holdfast/internal/sqlite/errkind"
	"github.com/holdfast-db/holdfast/internal/sqlite/statedir"
)

const notifyTestRoute = "/notify-test"

// SendTestNotification has the process that manages path send a test message to each of its receivers.
func SendTestNotification(ctx context.Context, path string) (results []notify.Result, err error) {
	resolved, _, err := findManaged(path)
	if err != nil {
		return nil, err
	}
	switch err = statedir.CallControl(ctx, resolved, notifyTestRoute, struct{}{}, &results); {
	case errors.Is(err, statedir.ErrNotRunning):
		return nil, errkind.Invalid("no `holdfast sqlite` process manages %s: start it, or test a file with --notify", path)
	case errors.Is(err, fs.ErrPermission):
		return nil, errkind.Invalid("%w: run as the user of `holdfast sqlite`", err)
	case err != nil:
		return nil, fmt.Errorf("the process that manages %s gave no result, and may need an upgrade: %w", path, err)
	}
	return results, nil
}
