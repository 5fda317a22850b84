package certs

import (
	"crypto/tls"
	"errors"
	"net"
	"strconv"

	"github.com/holdfast-db/holdfast/internal/node/instance/gateway"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgname"
)

// Gateway returns the gateway for this server's external replication clients.
func (rc *CA) Gateway() *gateway.Gateway {
	return &gateway.Gateway{
		Postgres:         net.JoinHostPort(rc.Address, strconv.Itoa(rc.Port)),
		ReservedPrefixes: []string{pgname.Underscored(rc.Cluster) + "_", pgname.Nobody},
		Log:              rc.Log,
		Certificate: func() (tls.Certificate, error) {
			cert, certErr := rc.ReadAsPostgres(rc.tlsPath("server.crt"))
			key, keyErr := rc.ReadAsPostgres(rc.tlsPath("server.key"))
			if err := errors.Join(certErr, keyErr); err != nil {
				return tls.Certificate{}, err
			}
			return tls.X509KeyPair(cert, key)
		},
		ClientTLS: func() (*tls.Config, error) {
			cred, err := rc.IssueClient(rc.Self)
			if err != nil {
				return nil, err
			}
			return cred.TLSConfig()
		},
	}
}
