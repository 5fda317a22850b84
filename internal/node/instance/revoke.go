package instance

import (
	"context"
	"errors"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/infra/pki"
)

// RevokeReplication makes a running server admit only the members in Config.MemberIDs. It
// disconnects all others and drops the given slots, unless they are still in use.
func (sr *settingsReporter) RevokeReplication(ctx context.Context, slots []string) error {
	if err := sr.writeVolatile(sr.identPath(), []byte(sr.config.identText())); err != nil {
		return err
	}
	sr.postmaster.reload()
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	defer sr.pollNow()
	return sr.sessions.withNew(ctx, func(c *pgx.Conn) error {
		_, err := c.Exec(ctx, `SELECT pg_terminate_backend(pid) FROM pg_stat_ssl
			WHERE starts_with(client_dn, '/CN=' || $1::text) AND substr(client_dn, 5) <> ALL ($2::text[])`, peerPrefix, sr.config.admittedPeers())
		if err == nil && len(slots) > 0 {
			_, err = c.Exec(ctx, "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE slot_name = ANY ($1::text[]) AND NOT active", slots)
		}
		return err
	})
}

// UpdateCertificates makes Postgres present the user's certificate, or a built-in one if that is
// nil. It also extends the replication CA in its last year. Without a change it only reads tmpfs.
func (sr *settingsReporter) UpdateCertificates(server *pki.ServerCertificate) error {
	sr.certs.server.Store(server)
	err := sr.certs.extendIfDue()
	if s := sr.postmaster.current(); s == nil || !s.managed || sr.certs.serverFilesCurrent() {
		return err
	}
	defer sr.postmaster.reload()
	return errors.Join(err, sr.certs.writeServerFiles())
}
