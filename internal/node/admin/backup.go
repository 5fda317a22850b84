package admin

import (
	"context"
	"net/http"

	"github.com/holdfast-db/holdfast/internal/node/backup"
)

// Backup sends a request to the primary's backup service.
func (c Client) Backup(ctx context.Context, req backup.Request) (out backup.Response, err error) {
	err = c.Call(ctx, http.MethodPost, backup.Path, req, &out)
	return out, err
}
