package commands

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/postgres/apps"
)

// runApps lists or changes applications' databases and roles on this primary.
func (a *Admin) runApps(ctx context.Context, q api.AppsRequest) (r api.AppsReply, err error) {
	if !a.obs.Latest().Open {
		return api.AppsReply{Refused: string(a.proc.Self) + " is not accepting writes: check `holdfast status`, and run the command again"}, nil
	}
	server := a.inst.Apps()
	server.CheckLocale, server.EndSessions = a.checkLocale, a.endSessions
	if q.Op == api.AppsList {
		r.Catalog, err = server.Read(ctx, q.Sizes)
		return r, err
	}
	a.changingApps.Lock()
	defer a.changingApps.Unlock()
	r.Result, err = a.changeApps(ctx, server, q)
	if _, refused := errors.AsType[apps.Refusal](err); refused {
		return api.AppsReply{Refused: err.Error()}, nil
	}
	if err != nil {
		return r, err
	}
	if r.Result.PasswordSet {
		a.parts.Proxies.AwaitLogin(ctx, r.Result.Login, cmp.Or(q.Verifier, q.Role.Verifier, q.Database.Verifier))
	}
	if r.Result.Changed {
		a.proc.Log.Info("changed a database or role", "operation", q.Op, "database", r.Result.Database, "role", r.Result.Role)
	}
	return r, nil
}

func (a *Admin) changeApps(ctx context.Context, server apps.Server, q api.AppsRequest) (apps.Result, error) {
	chart := a.inst.ChartApp()
	switch changesRole := q.Op == api.AppsDropRole || q.Op == api.AppsRotate; {
	case changesRole && q.Name == chart.User && q.Name != "":
		return apps.Result{}, apps.Refusal("the chart keeps the role " + q.Name + " and takes its password from a Secret: change app.user or the Secret")
	case q.Op == api.AppsDropDatabase && q.Name == chart.Database && q.Name != "":
		return apps.Result{}, apps.Refusal("the chart would create the database " + q.Name + " again: change app.database first")
	}
	switch q.Op {
	case api.AppsCreateDatabase:
		return server.CreateDatabase(ctx, q.Database)
	case api.AppsDropDatabase:
		return server.DropDatabase(ctx, q.Name, q.OID)
	case api.AppsCreateRole:
		return server.CreateRole(ctx, q.Role)
	case api.AppsDropRole:
		return server.DropRole(ctx, q.Name)
	case api.AppsRotate:
		return server.Rotate(ctx, q.Name, q.Verifier)
	case api.AppsEndLogin:
		return server.EndLogin(ctx, q.Name, q.Cancel)
	}
	return apps.Result{}, fmt.Errorf("unknown operation %q: upgrade holdfast on %s", q.Op, a.proc.Self)
}

// checkLocale asks every member that runs Postgres, because any may have to serve the database.
func (a *Admin) checkLocale(ctx context.Context, name string) error {
	for _, m := range a.parts.Status.Cluster(ctx).Members {
		if m.Postgres == "" {
			continue
		}
		if r := a.RunOnMember(ctx, api.MemberRequest{Node: cluster.NodeID(m.Node), Op: api.OpTryLocale, Locale: name}); r.Error != "" {
			return fmt.Errorf("%s: %s", m.Node, r.Error)
		}
	}
	return nil
}

// endSessions ends the sessions of a login that has just lost its password.
func (a *Admin) endSessions(ctx context.Context, login string) error {
	a.parts.Proxies.AwaitLogin(ctx, login, "")
	if left := a.Disconnect(ctx, api.DisconnectRequest{Role: login}).Unconfirmed; len(left) > 0 {
		return errors.New(strings.Join(left, "; "))
	}
	return nil
}
