package holdfast

import (
	"bytes"
	"context"
	"crypto/rand"
	"fmt"
	"path"

	pgdriver "github.com/holdfast-db/holdfast/internal/lab/driver/pg"
	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/lab/setup"
	"github.com/holdfast-db/holdfast/internal/lab/setup/pg/managed"
	"github.com/holdfast-db/holdfast/internal/postgres"
)

// proxied is the default cluster as an application sees it through `holdfast proxy`.
func proxied(name, about string, pool bool) setup.Kind {
	k := kind(name, about, "default")
	k.New = func() setup.System {
		c := newCluster("default")
		c.Router = func(ctx context.Context) (*managed.Route, error) { return c.proxy(ctx, name, pool) }
		return c
	}
	return k
}

// proxy creates an ordinary role, because a pooler admits no superuser, and issues a credential.
func (c *cluster) proxy(ctx context.Context, name string, pool bool) (*managed.Route, error) {
	login, primary := setup.Login{User: "app", Password: rand.Text(), Database: "postgres"}, c.PrimaryMember()
	verifier, err := postgres.SCRAMVerifier(login.Password, "")
	if err == nil {
		err = primary.PG.Exec(ctx, "CREATE ROLE app LOGIN PASSWORD '"+verifier+"'", "ALTER DEFAULT PRIVILEGES GRANT ALL ON TABLES TO app")
	}
	if err != nil {
		return nil, err
	}
	var file, said bytes.Buffer
	issue := place.Cmd{Path: "holdfast", Args: []string{"proxy", "issue", "lab", "--out", "-", "--config", c.product.conf(primary)}, Stdout: &file, Stderr: &said}
	if _, err := primary.Host.Run(ctx, issue); err != nil {
		return nil, fmt.Errorf("holdfast proxy issue: %w: %s", err, &said)
	}
	const address = "127.0.0.1:6432"
	dir := path.Join(c.Env.Client.RunDir(), name)
	r := &managed.Route{
		Service:  setup.Service{Name: "proxy", Cmd: place.Cmd{Path: "holdfast", Dir: dir, Args: []string{"proxy", "--config", "proxy.yaml", "--state", ".", "--listen", address}}},
		Endpoint: setup.Endpoint{Driver: pgdriver.ApplicationName, Targets: []string{address}, Login: login},
	}
	if pool {
		r.Service.Cmd.Args = append(r.Service.Cmd.Args, "--pool")
	}
	return r, c.Env.Client.Put(ctx, path.Join(dir, "proxy.yaml"), file.Bytes(), 0o600)
}
