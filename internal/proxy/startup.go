package proxy

import (
	"bytes"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"time"
)

// packetKind classifies a client's first packet; see "Message Formats" in the PostgreSQL manual.
type packetKind int

const (
	packetStartup packetKind = iota
	packetSSL
	packetGSS
	packetCancel
	packetDirectTLS // PostgreSQL 17's sslnegotiation=direct; only its first bytes are read
)

const (
	cancelCode = 1234<<16 | 5678
	sslCode    = 1234<<16 | 5679
	gssCode    = 1234<<16 | 5680

	maxStartupPacket = 10000 // as in Postgres
)

type packet struct {
	kind  packetKind
	bytes []byte
}

var errGarbage = errors.New("invalid startup packet")

// readPacket reads one packet of the startup phase and nothing beyond it.
func readPacket(r io.Reader) (packet, error) {
	p := packet{bytes: make([]byte, 8)}
	if _, err := io.ReadFull(r, p.bytes); err != nil {
		return p, err
	}
	length, code := binary.BigEndian.Uint32(p.bytes), binary.BigEndian.Uint32(p.bytes[4:])
	switch {
	case p.bytes[0] == 0x16 && p.bytes[1] == 3:
		p.kind = packetDirectTLS
		return p, nil
	case length < 8 || length > maxStartupPacket:
		return p, errGarbage
	case code == sslCode && length == 8:
		p.kind = packetSSL
	case code == gssCode && length == 8:
		p.kind = packetGSS
	case code == cancelCode && length >= 16:
		p.kind = packetCancel
	case code>>16 != 3:
		return p, errGarbage
	}
	p.bytes = append(p.bytes, make([]byte, length-8)...)
	_, err := io.ReadFull(r, p.bytes[8:])
	return p, err
}

func sslRequest() []byte { return binary.BigEndian.AppendUint32([]byte{0, 0, 0, 8}, sslCode) }

// refusal is the FATAL error for a client that is turned away.
type refusal struct {
	reason   string // the metrics' label
	sqlState string
	message  string
}

const (
	cannotConnectNow   = "57P03"
	tooManyConnections = "53300"
	protocolViolation  = "08P01"
	notAuthorized      = "28000"
)

func (r refusal) encode() []byte {
	body := "SFATAL\x00VFATAL\x00C" + r.sqlState + "\x00Mholdfast proxy: " + r.message + "\x00\x00"
	return append(binary.BigEndian.AppendUint32([]byte{'E'}, uint32(4+len(body))), body...)
}

// refusalTimeout bounds the exchange with a client that is turned away.
const refusalTimeout = 2 * time.Second

// send answers first with the error and closes c. Drivers hide an error that arrives before TLS is
// set up, so it completes the handshake, with a self-signed certificate.
func (r refusal) send(c net.Conn, first packet, conf *tls.Config) {
	defer c.Close() //nolint:errcheck // the client is turned away
	_ = c.SetDeadline(time.Now().Add(refusalTimeout))
	if c, _, err := negotiate(c, first, conf); err == nil {
		_, _ = c.Write(r.encode())
	}
}

// negotiate declines GSS and starts TLS if the client asks for them, and returns the packet that follows.
func negotiate(c net.Conn, first packet, conf *tls.Config) (_ net.Conn, _ packet, err error) {
	if first.kind == packetGSS {
		if _, err = c.Write([]byte{'N'}); err == nil {
			first, err = readPacket(c)
		}
	}
	if err == nil && first.kind == packetSSL {
		if _, err = c.Write([]byte{'S'}); err == nil {
			c = tls.Server(c, conf)
			first, err = readPacket(c)
		}
	} else if err == nil && first.kind == packetDirectTLS {
		c = tls.Server(resumedConn{c, io.MultiReader(bytes.NewReader(first.bytes), c)}, conf)
		first, err = readPacket(c)
	}
	return c, first, err
}

// resumedConn reads again what has been read from its connection.
type resumedConn struct {
	net.Conn
	r io.Reader
}

func (c resumedConn) Read(b []byte) (int, error) { return c.r.Read(b) }
