package instance

import (
	"context"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/cluster"
)

// memberIDs returns nil if every initial member may replicate.
func (en *env) memberIDs() map[cluster.NodeID]string {
	if en.cfg.MemberIDs == nil {
		return nil
	}
	return en.cfg.MemberIDs()
}

// peerCertName returns the common name of a member's replication certificates. It includes
// the member ID, so the certificates of an earlier member of that name do not match.
func peerCertName(node cluster.NodeID, id string) string {
	if id == "" {
		return peerPrefix + string(node)
	}
	return peerPrefix + string(node) + "." + id
}

// admittedPeers returns the certificate names that may replicate, as pg_ident.conf lists them.
func (cf *pgConfig) admittedPeers() []string {
	ids := cf.memberIDs()
	if ids == nil {
		return []string{"/^" + peerPrefix + "[a-z0-9-]+$"}
	}
	var names []string
	for node, id := range ids {
		names = append(names, peerCertName(node, id))
	}
	slices.Sort(names)
	return names
}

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

// LastReplayedCommit returns the time of the last commit that a running standby has
// replayed, or the zero time if that is unknown.
func (db *databases) LastReplayedCommit(ctx context.Context) (at time.Time) {
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	_ = db.sessions.withNew(ctx, func(c *pgx.Conn) error {
		return c.QueryRow(ctx, "SELECT pg_last_xact_replay_timestamp() WHERE pg_is_in_recovery()").Scan(&at)
	})
	return at
}
