package reconfig

import (
	"context"
	"errors"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/infra/pki"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgname"
	"github.com/holdfast-db/holdfast/internal/node/instance/session"
)

// RevokeReplication makes a running server admit only the members in Config.MemberIDs. It
// disconnects all others and drops the given slots, unless they are still in use.
func (sr *Manager) RevokeReplication(ctx context.Context, slots []string) error {
	if err := sr.WriteVolatile(sr.IdentPath(), []byte(sr.config.IdentText())); err != nil {
		return err
	}
	sr.postmaster.Reload()
	ctx, cancel := context.WithTimeout(ctx, session.QueryTimeout)
	defer cancel()
	defer sr.PollNow()
	return sr.sessions.WithNew(ctx, func(c *pgx.Conn) error {
		_, err := c.Exec(ctx, `SELECT pg_terminate_backend(pid) FROM pg_stat_ssl
			WHERE starts_with(client_dn, '/CN=' || $1::text) AND substr(client_dn, 5) <> ALL ($2::text[])`, pgname.PeerPrefix, sr.config.AdmittedPeers())
		if err == nil && len(slots) > 0 {
			_, err = c.Exec(ctx, "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE slot_name = ANY ($1::text[]) AND NOT active", slots)
		}
		return err
	})
}

// EndOldReplicationSession ends one session whose credential is from an earlier replication CA. Its
// standby fetches a new one and returns, so a caller that waits for that never blocks commits.
func (sr *Manager) EndOldReplicationSession(ctx context.Context) (ended bool, err error) {
	if sr.postmaster.Current() == nil {
		return false, nil
	}
	ctx, cancel := context.WithTimeout(ctx, session.QueryTimeout)
	defer cancel()
	err = sr.sessions.WithNew(ctx, func(c *pgx.Conn) error {
		tag, err := c.Exec(ctx, `SELECT pg_terminate_backend(pid) FROM (SELECT pid FROM pg_stat_ssl
			WHERE starts_with(client_dn, '/CN=' || $1::text) AND NOT starts_with(issuer_dn, '/CN=' || $2::text) LIMIT 1) old`, pgname.PeerPrefix, sr.certs.IssuerPrefix())
		ended = tag.RowsAffected() > 0
		return err
	})
	return ended, err
}

// UpdateCertificates makes Postgres present the user's certificate, or a built-in one if that is
// nil. It also follows a rotation, and extends the replication CA in its last year.
// Without a change it only reads tmpfs.
func (sr *Manager) UpdateCertificates(server *pki.ServerCertificate) error {
	sr.certs.UseServerCertificate(server)
	if err := sr.certs.Load(); err != nil {
		return err
	}
	err := sr.certs.ExtendIfDue()
	if s := sr.postmaster.Current(); s == nil || !s.Managed || sr.certs.ServerFilesCurrent() {
		return err
	}
	defer sr.postmaster.Reload()
	return errors.Join(err, sr.certs.WriteServerFiles())
}
