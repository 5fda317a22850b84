package quorum

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"net"
)

var errNotMember = errors.New("the peer is not a member of the cluster")

// memberConn checks the peer on every read and write, so that a removal also ends
// connections that are already open.
type memberConn struct {
	net.Conn
	peer     *x509.Certificate
	isMember func(*x509.Certificate) bool
}

// membersOnly wraps a connection whose handshake is complete.
func (w *wire) membersOnly(c *tls.Conn) net.Conn {
	if w.isMember == nil {
		return c
	}
	return memberConn{c, c.ConnectionState().PeerCertificates[0], w.isMember}
}

func (c memberConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if !c.isMember(c.peer) {
		return 0, errNotMember
	}
	return n, err
}

func (c memberConn) Write(b []byte) (int, error) {
	if !c.isMember(c.peer) {
		return 0, errNotMember
	}
	return c.Conn.Write(b)
}
