package admin

import (
	"context"
	"crypto/rand"
	"fmt"
	"net/http"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/postgres"
	"github.com/holdfast-db/holdfast/internal/postgres/apps"
	"github.com/holdfast-db/holdfast/internal/postgres/dsn"
)

// Access is the outcome of a change of a database or role, and how clients connect afterwards.
type Access struct {
	apps.Result
	Password string `json:"password,omitempty"` // only if this change has set it
	DSN      string `json:"dsn,omitempty"`      // names the members

	ProxyHost string `json:"proxy_host,omitempty"` // of a running proxy that admits the role
	ProxyDSN  string `json:"proxy_dsn,omitempty"`  // names that proxy
	NodeDSN   string `json:"node_dsn,omitempty"`   // for node-postgres, which needs a proxy or a cluster of one
}

// ListApps returns the applications' databases and roles.
func (c Client) ListApps(ctx context.Context, sizes bool) (apps.Catalog, error) {
	r, _, err := c.askPrimary(ctx, api.AppsRequest{Op: api.AppsList, Sizes: sizes})
	return r.Catalog, err
}

// ChangeApps carries out q on the primary. It draws the password that q may need, and sends only its verifier.
func (c Client) ChangeApps(ctx context.Context, q api.AppsRequest) (Access, error) {
	password := rand.Text()
	verifier, err := postgres.SCRAMVerifier(password, "")
	if err != nil {
		return Access{}, fmt.Errorf("hash the password: %w", err)
	}
	q.Verifier, q.Database.Verifier, q.Role.Verifier = verifier, verifier, verifier
	r, s, err := c.askPrimary(ctx, q)
	if err != nil {
		return Access{}, err
	}
	access := Access{Result: r.Result}
	if access.PasswordSet {
		access.Password = password
	}
	if access.Login == "" {
		return access, nil
	}
	o := dsn.Options{User: access.Login, Database: access.Database, ChannelBinding: access.ChannelBinding}
	for _, m := range s.Members {
		if m.Postgres != "" {
			o.Hosts = append(o.Hosts, dsn.Host{Name: m.Node, Address: m.Postgres, Reader: m.Role == api.RoleReader, Primary: m.Node == s.Primary})
		}
	}
	access.DSN, err = dsn.String(dsn.Libpq, o)
	if err != nil { // the password must still be shown
		access.Warnings = append(access.Warnings, "no connection string: "+err.Error())
	}
	if running := c.proxiesFor(ctx, s, access); len(running) > 0 {
		o.Proxy = DescribePort(ProxyAddress(running[0], running[0].Listen), running)
		access.ProxyHost = running[0].Host
		access.ProxyDSN, _ = dsn.String(dsn.Libpq, o) // empty after an error, as the next one
	}
	access.NodeDSN, _ = dsn.String(dsn.Node, o)
	return access, nil
}

func (c Client) askPrimary(ctx context.Context, q api.AppsRequest) (api.AppsReply, api.Status, error) {
	s, err := c.Status(ctx)
	if err != nil {
		return api.AppsReply{}, s, err
	}
	if !s.Known || s.Primary == "" {
		return api.AppsReply{}, s, &RefusedError{"this member knows no primary: check `holdfast status`, and run the command again"}
	}
	var r api.MemberReply
	err = c.Call(ctx, http.MethodPost, api.PathMember, api.MemberRequest{Node: cluster.NodeID(s.Primary), Op: api.OpApps, Apps: q}, &r)
	switch {
	case err != nil:
	case r.Error != "":
		err = fmt.Errorf("%s: %s\nIt is safe to run the command again", s.Primary, r.Error)
	case r.Apps.Refused != "":
		err = &RefusedError{r.Apps.Refused}
	}
	return r.Apps, s, err
}
