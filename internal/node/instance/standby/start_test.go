package standby_test

import (
	"context"
	"fmt"
	"os"
	"strings"
	"sync"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/instance/instancetest"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgconf"
	"github.com/holdfast-db/holdfast/internal/node/instance/session"
	"github.com/holdfast-db/holdfast/internal/postgres/pgsession"
)

// stoppedStandby returns a primary a with the role app, and a stopped standby b with this rule.
func stoppedStandby(t *testing.T, rule string) (*instancetest.Peers, *instancetest.Node) {
	p := instancetest.NewPeers(t, "a", "b")
	p.Begin("a", "b")
	p.Exec("a", "CREATE ROLE app LOGIN")
	p.Exec("a", "CHECKPOINT")
	p.CaughtUp("b", "a")
	p.Do("b", stopPostgres)
	b := p.All["b"]
	b.Config.SetUserConfig(pgconf.Own{Settings: b.Cfg.Settings, HBA: []string{rule}})
	return p, b
}

func stopPostgres(id uint64) cluster.Effect { return cluster.StopPostgres{ID: id} }

func tryFollow(p *instancetest.Peers) cluster.Done {
	d, _ := p.Try("b", func(id uint64) cluster.Effect {
		return cluster.Follow{ID: id, Upstream: p.Member("a"), Epoch: 1, Name: p.Member("b")}
	})
	return d
}

// libpq tries its next host if a server is starting, but after no other error from a server.
func TestStartingStandbyRejectsNoClient(t *testing.T) {
	t.Parallel()
	p, b := stoppedStandby(t, "local all all trust")
	var clients sync.WaitGroup
	defer clients.Wait()
	ctx, cancel := context.WithTimeout(t.Context(), instancetest.Patience)
	defer cancel()
	login := func() {
		for {
			c, err := pgx.Connect(ctx, fmt.Sprintf("host=%s port=%d user=app dbname=postgres", b.Cfg.RunDir, b.Cfg.Port))
			if err == nil {
				session.Close(c)
				return
			}
			if code := pgsession.SQLState(err); ctx.Err() != nil || code != "" && code != session.CannotConnectNow {
				t.Error(err)
				return
			}
		}
	}
	for range 3 {
		clients.Go(login)
		p.Follow("b", "a", 1)
		clients.Wait()
		p.Do("b", stopPostgres)
	}
}

// Clients pass over a standby that is down, while one that runs with closed access stops them.
func TestStandbyWithABadRuleStaysDown(t *testing.T) {
	t.Parallel()
	p, b := stoppedStandby(t, "host all all 10.0.0.0/8 ldap")
	for range 2 {
		p.Until(func() error {
			if d := tryFollow(p); b.Postmaster.Current() != nil || !strings.Contains(d.Why, "pg_hba.conf") {
				return instancetest.ErrNotYet
			}
			return nil
		})
	}
	b.Config.SetUserConfig(pgconf.Own{Settings: b.Cfg.Settings})
	p.Follow("b", "a", 1)
}

func TestFailedLaunchLeavesAccessClosed(t *testing.T) {
	t.Parallel()
	p, b := stoppedStandby(t, "local all all trust")
	if err := os.Remove(b.Env.LogPath()); err != nil {
		t.Fatal(err)
	}
	if err := os.Mkdir(b.Env.LogPath(), 0o700); err != nil {
		t.Fatal(err)
	}
	if tryFollow(p).OK {
		t.Fatal("Postgres started without a log")
	}
	if rules, err := os.ReadFile(b.Env.HBAPath()); !strings.HasPrefix(string(rules), pgconf.HBAHeader(pgconf.AccessClosed)) {
		t.Errorf("client access is not closed (%v):\n%s", err, rules)
	}
}
