package certrenew

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/infra/pki"
)

// The protocol, which agents serve on their peer port.
const (
	// AdminName is the common name of the only client that may use Path. It is not a valid
	// member name, so only the holder of the CA key can present it.
	AdminName = "cluster administrator"
	// Path answers GET with a cluster.Membership, and installs the pki.Renewal of a POST.
	Path = "/certificate"
	// preamble is the first byte of a connection, which selects HTTP.
	preamble = 'h'
)

const requestTimeout = 5 * time.Second

type client struct{ http *http.Client }

func newClient(ca *pki.Authority) (client, error) {
	id, err := ca.Issue(AdminName, time.Now(), time.Hour)
	if err != nil {
		return client{}, err
	}
	conf, err := id.TLS()
	if err != nil {
		return client{}, err
	}
	conf.InsecureSkipVerify = true // checked below, where an expired certificate is acceptable
	conf.VerifyConnection = func(s tls.ConnectionState) error {
		if !ca.Signed(s.PeerCertificates[0]) {
			return pki.ErrOtherCA
		}
		return nil
	}
	return client{&http.Client{Timeout: requestTimeout,
		Transport: &http.Transport{DialContext: dial, TLSClientConfig: conf, DisableKeepAlives: true}}}, nil
}

func dial(ctx context.Context, network, address string) (net.Conn, error) {
	d := net.Dialer{Timeout: requestTimeout}
	conn, err := d.DialContext(ctx, network, address)
	if err != nil {
		return nil, err
	}
	if _, err := conn.Write([]byte{preamble}); err != nil {
		return nil, errors.Join(err, conn.Close())
	}
	return conn, nil
}

// answer is an agent's response. cert is set whenever the agent responded, even with an error.
type answer struct {
	cert    *x509.Certificate
	members cluster.Membership
	err     error
}

func (c client) call(ctx context.Context, method, address string, body []byte) (a answer) {
	req, err := http.NewRequestWithContext(ctx, method, "https://"+address+Path, bytes.NewReader(body))
	if err != nil {
		return answer{err: err}
	}
	resp, err := c.http.Do(req)
	if err != nil {
		return answer{err: errors.Unwrap(err)} // without the URL
	}
	defer resp.Body.Close() //nolint:errcheck // only read
	a.cert = resp.TLS.PeerCertificates[0]
	switch text, err := io.ReadAll(io.LimitReader(resp.Body, 4<<20)); {
	case err != nil:
		a.err = err
	case resp.StatusCode != http.StatusOK:
		a.err = fmt.Errorf("its agent refused: %s", bytes.TrimSpace(text))
	default:
		a.err = json.Unmarshal(text, &a.members)
	}
	return a
}

func (c client) install(ctx context.Context, address string, r pki.Renewal) error {
	body, err := json.Marshal(r)
	if err != nil {
		return err
	}
	return c.call(ctx, http.MethodPost, address, body).err
}
