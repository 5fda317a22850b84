package instance

import (
	"context"
	"slices"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/node/instance/hba"
)

// poolerLoginsSQL leaves out every role that is, or can become, a superuser or a replication role.
// An MD5 hash is left out too, because it is as good as the password.
const poolerLoginsSQL = `WITH RECURSIVE privileged AS (
		SELECT oid FROM pg_authid WHERE rolsuper OR rolreplication
		UNION SELECT member FROM pg_auth_members JOIN privileged ON roleid = privileged.oid)
	SELECT rolname::text, rolpassword FROM pg_authid
	WHERE rolcanlogin AND rolpassword LIKE 'SCRAM-SHA-256$%' AND coalesce(rolvaliduntil > now(), true)
		AND oid NOT IN (SELECT oid FROM privileged)`

// PoolerLogins returns the SCRAM verifier of each role that a proxy's pooler may admit.
func (i *Instance) PoolerLogins(ctx context.Context) (map[string]string, error) {
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	verifiers := map[string]string{}
	return verifiers, i.sessions.withSpare(ctx, func(c *pgx.Conn) error {
		var role, verifier string
		rows, _ := c.Query(ctx, poolerLoginsSQL) // ForEachRow reports the error
		_, err := pgx.ForEachRow(rows, []any{&role, &verifier}, func() error { verifiers[role] = verifier; return nil })
		return err
	})
}

// ServerRoots returns the CAs that verify this server's certificate, in PEM.
func (i *Instance) ServerRoots() []byte { return i.certs.serverRoots() }

// TrustsLocalTCP reports whether a user's rule admits TCP clients of this host without a password.
func (i *Instance) TrustsLocalTCP() bool {
	return slices.ContainsFunc(i.config.userConfig().HBA, hba.TrustsTCP)
}
