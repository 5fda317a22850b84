package instance

import (
	"crypto/tls"
	"errors"
	"net"
	"strconv"

	"github.com/holdfast-db/holdfast/internal/node/instance/gateway"
)

// externalRules admit gateway.Role only for physical replication, and only with a certificate
// that an agent holds. It can therefore connect through the gateway and nowhere else.
func externalRules(d accessMode) (rules string) {
	if d != accessClosed {
		rules = "hostssl replication " + gateway.Role + " all scram-sha-256 clientcert=verify-ca\n" +
			"local all " + gateway.Role + " reject\nhost all " + gateway.Role + " all reject\n"
	}
	return rules
}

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
