package deploy

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/postgres/dsn"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// Result describes the running cluster.
type Result struct {
	Cluster      string   `json:"cluster,omitempty"`
	Primary      string   `json:"primary,omitempty"`
	DSN          string   `json:"dsn,omitempty"`
	PasswordFile string   `json:"password_file,omitempty"` // in the format of ~/.pgpass
	Archive      string   `json:"archive,omitempty"`       // its URL, once it holds a backup
	Notifies     bool     `json:"notifies,omitempty"`      // a member has somebody to tell of alarms
	Patching     string   `json:"patching,omitempty"`      // who installs PostgreSQL's minor releases, in words
	Proxies      []string `json:"proxies,omitempty"`       // the application's hosts
}

// failoverGrace is how long streaming standbys get to become synchronous.
const failoverGrace = 15 * time.Second

// Wait returns when the cluster accepts writes and every node has joined. It creates
// the application's database.
func (d *Deployment) Wait(ctx context.Context) (Result, error) {
	var waiting string
	// Each poll is an ssh login, so a long clone is polled less often.
	for notReady, pause := time.Now(), time.Second; ; pause = min(pause*3/2, 10*time.Second) {
		s, err := d.status(ctx)
		switch pending := s.pending(d.nodes); {
		case ctx.Err() != nil:
			return Result{}, fmt.Errorf("%w while waiting for %s. The agents keep running. Check the firewalls between the hosts and `journalctl -u %s`, then run the command again",
				context.Cause(ctx), waiting, d.nodes[0].unit())
		case pending != "":
			notReady = time.Now()
			if err != nil {
				pending = "the agents to start"
			}
			if pending != waiting {
				d.Progress("waiting for " + pending)
			}
			waiting = pending
		case s.FailoverReady:
			return d.finish(ctx, s)
		case len(s.Members) < 3 || time.Since(notReady) > failoverGrace:
			d.warn("automatic failover is not ready: %s", s.FailoverReason)
			return d.finish(ctx, s)
		}
		select {
		case <-ctx.Done():
		case <-time.After(pause):
		}
	}
}

func (d *Deployment) finish(ctx context.Context, s status) (r Result, err error) {
	r = Result{Cluster: s.Cluster, Primary: s.Primary}
	app, err := d.ensureDatabase(ctx, s.Primary)
	if err != nil {
		return r, fmt.Errorf("set up the database %s: %w", d.Database, err)
	}
	o := dsn.Options{User: app.Login, Database: app.Database, ChannelBinding: app.ChannelBinding}
	for _, m := range s.Members {
		if m.Postgres != "" {
			o.Hosts = append(o.Hosts, dsn.Host{Name: m.Node, Address: m.Postgres, Reader: m.Role == api.RoleReader, Primary: m.Node == s.Primary})
		}
	}
	if app.Database != "" {
		if r.DSN, err = dsn.String(dsn.Libpq, o); err != nil {
			return r, err
		}
	}
	if d.isSavedPassword(ctx, app.Login) {
		r.PasswordFile = d.passwordFile(app.Login)
	}
	if err := d.deployProxies(ctx, s); err != nil {
		return r, err
	}
	for _, p := range d.proxies {
		r.Proxies = append(r.Proxies, p.Name)
	}
	if s.Archive.URL != "" {
		s = d.awaitBackup(ctx, s)
	}
	if s.backedUp() {
		r.Archive = s.Archive.URL
	}
	for _, m := range s.Members {
		for _, name := range slices.Sorted(maps.Keys(m.Alarms)) {
			d.warn("%s has the alarm %s: %s", m.Node, name, m.Alarms[name])
		}
	}
	r.Patching = s.patchingText()
	r.Notifies = slices.ContainsFunc(s.Members, func(m api.Member) bool { return len(m.Notify.Receivers) > 0 })
	if d.Notify.Enabled() {
		return r, d.testNotify(ctx)
	}
	return r, nil
}

// backedUp reports whether the archive can be restored, by the rule in docs/cluster/backups.md.
func (s status) backedUp() bool {
	for _, m := range s.Members {
		for name := range m.Alarms {
			if strings.HasPrefix(string(name), "archive-") || strings.HasPrefix(string(name), "backup-") {
				return false
			}
		}
	}
	return s.Archive.Backups > 0 && s.Archive.Error == ""
}

// backupGrace is enough for the first backup of an empty database.
const backupGrace = 2 * time.Minute

// awaitBackup returns the last status that it could read.
func (d *Deployment) awaitBackup(ctx context.Context, s status) status {
	if !s.backedUp() {
		d.Progress("waiting for a backup in " + s.Archive.URL)
	}
	ctx, cancel := context.WithTimeout(ctx, backupGrace)
	defer cancel()
	for !s.backedUp() {
		if !wait.Sleep(ctx, 2*time.Second) {
			d.warn("%s cannot be restored yet; watch `holdfast status` on a host", s.Archive.URL)
			break
		}
		if next, err := d.status(ctx); err == nil && next.Archive.URL != "" {
			s = next
		}
	}
	return s
}
