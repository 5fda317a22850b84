package admin

import (
	"context"
	"errors"
	"fmt"
	"net/http"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node"
)

// Settings lists or changes the cluster-wide Postgres settings.
func (c Client) Settings(ctx context.Context, q node.SettingsRequest) (node.SettingsReply, error) {
	var r node.SettingsReply
	switch err := c.Call(ctx, http.MethodPost, node.PathSettings, q, &r); {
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
func (c Client) OnMember(ctx context.Context, name string, op node.MemberOp) (node.MemberReply, error) {
	var r node.MemberReply
	err := c.Call(ctx, http.MethodPost, node.PathMember, node.MemberRequest{Node: cluster.NodeID(name), Op: op}, &r)
	if err == nil && r.Error != "" {
		err = fmt.Errorf("%s: %s", name, r.Error)
	}
	return r, err
}
