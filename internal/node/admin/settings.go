package admin

import (
	"context"
	"errors"
	"fmt"
	"net/http"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/api"
)

// Settings lists or changes the cluster-wide Postgres settings.
func (c Client) Settings(ctx context.Context, q api.SettingsRequest) (api.SettingsReply, error) {
	var r api.SettingsReply
	switch err := c.Call(ctx, http.MethodPost, api.PathSettings, q, &r); {
	case err != nil || r.OK:
		return r, err
	case r.Invalid:
		return r, &InvalidError{r.Text}
	case r.Unknown:
		return r, errors.New(r.Text)
	}
	return r, &RefusedError{r.Text}
}

// OnMember runs an operation on one member's Postgres.
func (c Client) OnMember(ctx context.Context, name string, op api.MemberOp) (api.MemberReply, error) {
	var r api.MemberReply
	err := c.Call(ctx, http.MethodPost, api.PathMember, api.MemberRequest{Node: cluster.NodeID(name), Op: op}, &r)
	if err == nil && r.Error != "" {
		err = fmt.Errorf("%s: %s", name, r.Error)
	}
	return r, err
}
