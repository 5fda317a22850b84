package instance

import (
	"crypto/tls"
	"errors"
	"net"
	"strconv"

	"github.com/holdfast-db/holdfast/internal/node/instance/gateway"
)

// Gateway returns the gateway for this server's external replication clients.
func (rc *replicationCA) Gateway() *gateway.Gateway {
	return &gateway.Gateway{
		Postgres:         net.JoinHostPort(rc.cfg.Address, strconv.Itoa(rc.cfg.Port)),
		ReservedPrefixes: []string{underscored(rc.cfg.Cluster) + "_", ssnNobody},
		Log:              rc.log,
		Certificate: func() (tls.Certificate, error) {
			cert, certErr := rc.readAsPostgres(rc.tlsPath("server.crt"))
			key, keyErr := rc.readAsPostgres(rc.tlsPath("server.key"))
			if err := errors.Join(certErr, keyErr); err != nil {
				return tls.Certificate{}, err
			}
			return tls.X509KeyPair(cert, key)
		},
		ClientTLS: func() (*tls.Config, error) {
			cred, err := rc.issueClient(rc.cfg.Self)
			if err != nil {
				return nil, err
			}
			return cred.tlsConfig()
		},
	}
}
