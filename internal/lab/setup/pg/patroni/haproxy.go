package patroni

import (
	"context"
	"errors"
	"fmt"
	"path"
	"slices"
	"time"

	pgdriver "github.com/holdfast-db/holdfast/internal/lab/driver/pg"
	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/lab/setup"
	"github.com/holdfast-db/holdfast/internal/lab/setup/pg/managed"
)

var haproxyProgram = setup.Program{Name: "haproxy", Package: "haproxy"}

// haproxyConfig has the timers and checks of the haproxy.cfg that Patroni ships. It differs in
// listening on loopback, having no statistics page, and checking over TLS.
const haproxyConfig = `global
    maxconn 100
defaults
    mode tcp
    retries 2
    timeout client 30m
    timeout connect 4s
    timeout server 30m
    timeout check 5s
listen primary
    bind ` + haproxyAddress + `
    option httpchk
    http-check expect status 200
    default-server inter 3s fall 3 rise 2 on-marked-down shutdown-sessions
`

const haproxyAddress = "127.0.0.1:5000"

// behindHAProxy is a Patroni setup as an application sees it.
func behindHAProxy(k setup.Kind) setup.Kind {
	direct := k.New
	k.About = k.Name + " for a stock pgx client, through HAProxy with the configuration that Patroni ships"
	k.Name += "-haproxy"
	k.Programs, k.Optional, k.Heals = append(slices.Clone(k.Programs), haproxyProgram), true, k.Heals+6*time.Second
	k.New = func() setup.System {
		c := direct().(*managed.Cluster)
		c.Router = func(ctx context.Context) (*managed.Route, error) {
			return c.Product.(*patroniCluster).haproxy(ctx, c, k.Name)
		}
		return c
	}
	return k
}

func (p *patroniCluster) haproxy(ctx context.Context, c *managed.Cluster, name string) (*managed.Route, error) {
	client, text := c.Env.Client, haproxyConfig
	program, err := haproxyProgram.On(ctx, client)
	if err != nil {
		return nil, err
	}
	for _, m := range c.Members {
		text += fmt.Sprintf("    server %s %s maxconn 100 check port %d check-ssl ca-file ca.crt crt client.pem\n", m.PG.Name, m.PG.Target(), patroniPort)
	}
	dir := path.Join(client.RunDir(), name)
	for file, data := range map[string][]byte{"haproxy.cfg": []byte(text), "ca.crt": p.certs.ca, "client.pem": slices.Concat(p.certs.cert, p.certs.key)} {
		err = errors.Join(err, client.Put(ctx, path.Join(dir, file), data, 0o600))
	}
	login, _ := p.CreateLogin(ctx, c)
	return &managed.Route{
		Service:  setup.Service{Name: "haproxy", Cmd: place.Cmd{Path: program, Dir: dir, Args: []string{"-db", "-f", "haproxy.cfg"}}},
		Endpoint: setup.Endpoint{Driver: pgdriver.ApplicationName, Targets: []string{haproxyAddress}, Login: login},
		Warmup:   4 * time.Second,
	}, err
}
