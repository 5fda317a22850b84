// Package pods is what Postgres setups on Kubernetes share: servers in pods behind a Service.
package pods

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strconv"
	"time"

	pgdriver "github.com/holdfast-db/holdfast/internal/lab/driver/pg"
	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/lab/place/kubernetes"
	"github.com/holdfast-db/holdfast/internal/lab/setup"
	"github.com/holdfast-db/holdfast/internal/lab/setup/pg"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// Servers implements setup.Ledger, setup.MemberReader, pg.SQL, pg.Servers and the roles
// of setup.Cluster. The setup that embeds it keeps Leader current.
type Servers struct {
	Namespace *kubernetes.Namespace
	Pods      []*kubernetes.Pod
	Leader    *kubernetes.Pod // the primary
	Client    place.Host
	ServiceIP string      // of the Service that leads to the primary
	Template  pg.Instance // the superuser and the paths, which all pods share
}

// Primary implements setup.Cluster.
func (s *Servers) Primary() place.Host { return s.Leader }

// Standbys implements setup.Cluster.
func (s *Servers) Standbys() (hosts []place.Host) {
	for _, p := range s.Pods {
		if p != s.Leader {
			hosts = append(hosts, p)
		}
	}
	return hosts
}

// Instance implements pg.SQL.
func (s *Servers) Instance() *pg.Instance { return s.Postgres(s.Leader) }

// Postgres implements pg.Servers. The result is valid until the pod's address changes.
func (s *Servers) Postgres(h place.Host) *pg.Instance {
	for _, p := range s.Pods {
		if p == h {
			return s.at(p, p.PodName(), p.Addr())
		}
	}
	return nil
}

func (s *Servers) at(h place.Host, name, addr string) *pg.Instance {
	i := s.Template
	i.Host, i.Name, i.Addr, i.Port, i.TCP = h, name, addr, pg.Port, true
	return &i
}

// Serves returns an error unless the Service leads to Leader and that has left recovery.
func (s *Servers) Serves(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	addr, err := s.at(s.Client, "the Service", s.ServiceIP).QueryText(ctx, "SELECT host(inet_server_addr()) WHERE NOT pg_is_in_recovery()")
	if err == nil && addr != s.Leader.Addr() {
		err = fmt.Errorf("the Service leads to %s, not to pod %s", addr, s.Leader.PodName())
	}
	return err
}

// Replicates returns an error unless every standby streams and counts towards the quorum.
func (s *Servers) Replicates(ctx context.Context) error {
	n, err := s.Instance().QueryText(ctx, "SELECT count(*)::text FROM pg_stat_replication WHERE state = 'streaming' AND sync_state = 'quorum'")
	if want := len(s.Pods) - 1; err == nil && n != strconv.Itoa(want) {
		err = fmt.Errorf("%s of %d standbys are synchronous", n, want)
	}
	return err
}

// ShutDown calls request and returns when the server on h has ended its sessions.
func (s *Servers) ShutDown(ctx context.Context, h place.Host, request func(context.Context) error) (stopped time.Time, err error) {
	ctx, cancel := setup.Within(ctx, 5*time.Minute)
	defer cancel()
	conn, err := s.Postgres(h).Connect(ctx)
	if err != nil {
		return stopped, err
	}
	defer func() { _ = conn.Close(ctx) }()
	if err := request(ctx); err != nil {
		return stopped, err
	}
	_, err = conn.WaitForNotification(ctx) // none is sent
	// The other sessions end within a moment of this one.
	if !wait.Sleep(ctx, 100*time.Millisecond) {
		return stopped, fmt.Errorf("wait for Postgres on %s to stop: %w", h.Name(), errors.Join(context.Cause(ctx), err))
	}
	return time.Now(), nil
}

// Prepare implements setup.Ledger.
func (s *Servers) Prepare(ctx context.Context, table string) error {
	ctx, cancel := setup.Within(ctx, 5*time.Minute)
	defer cancel()
	if err := s.Instance().CreateLedger(ctx, table); err != nil {
		return err
	}
	return s.Instance().WaitReplayed(ctx)
}

// Endpoint implements setup.Ledger. Clients know only the Service. Measurements use the pod: for minutes
// after a power cut, conntrack still sends the source ports of unanswered attempts to the old pod's address.
func (s *Servers) Endpoint() setup.Endpoint {
	return setup.Endpoint{
		Driver: pgdriver.Name, Targets: []string{net.JoinHostPort(s.ServiceIP, strconv.Itoa(pg.Port))}, Proxied: true,
		Login:   setup.Login{User: s.Template.User, Password: s.Template.Password, Database: "postgres"},
		Measure: []string{net.JoinHostPort(s.Leader.Addr(), strconv.Itoa(pg.Port))},
	}
}

// Survivors implements setup.Ledger.
func (s *Servers) Survivors(ctx context.Context, table string, sink func(setup.Scan, uint64)) error {
	return s.Instance().Survivors(ctx, table, sink)
}

// SurvivorsOn implements setup.MemberReader.
func (s *Servers) SurvivorsOn(ctx context.Context, h place.Host, table string, sink func(setup.Scan, uint64)) error {
	if h == s.Leader {
		return s.Survivors(ctx, table, sink)
	}
	return pg.SurvivorsOn(ctx, s.Instance(), s.Postgres(h), table, sink)
}
