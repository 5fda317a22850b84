// Package gateway relays external replication clients, such as pg_basebackup and pg_receivewal.
//
// Postgres counts any stream toward the synchronous quorum that gives a standby's
// application_name, and pg_hba.conf cannot match on that name. The gateway therefore writes the
// startup message itself. A physical replication connection cannot change its name later.
// Postgres authenticates the client.
package gateway

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"
)

// Role is the only role that the gateway admits. The user creates it.
const Role = "holdfast_external"

const (
	// maxClients leaves half of the minimum max_wal_senders to the members.
	maxClients     = 8
	startupTimeout = 10 * time.Second
)

// Gateway relays clients to one server.
type Gateway struct {
	Postgres         string   // host:port
	ReservedPrefixes []string // of every name that can be synchronous, in lower case
	// Certificate returns Postgres's own, so that SCRAM channel binding works.
	Certificate func() (tls.Certificate, error)
	ClientTLS   func() (*tls.Config, error) // for the connection to Postgres
	Log         *slog.Logger
}

// Serve accepts clients until ctx ends, and then closes l and their connections.
func (g *Gateway) Serve(ctx context.Context, l net.Listener) {
	defer context.AfterFunc(ctx, func() { _ = l.Close() })()
	slots := make(chan struct{}, maxClients)
	for ctx.Err() == nil {
		c, err := l.Accept()
		if err != nil {
			time.Sleep(20 * time.Millisecond)
			continue
		}
		select {
		case slots <- struct{}{}:
			go func() { g.relay(ctx, c); <-slots }()
		default:
			refuse(c, fmt.Errorf("the replication port allows %d connections", maxClients))
			_ = c.Close()
		}
	}
}

func (g *Gateway) relay(ctx context.Context, raw net.Conn) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	context.AfterFunc(ctx, func() { _ = raw.Close() })
	_ = raw.SetDeadline(time.Now().Add(startupTimeout))
	client, startup, err := g.accept(raw)
	if err == nil {
		startup.Parameters, err = g.parameters(startup.Parameters)
	}
	var server net.Conn
	if err == nil {
		server, err = g.dial(ctx, startup)
	}
	if err != nil {
		refuse(client, err)
		return
	}
	g.Log.Info("relaying a replication client", "client", raw.RemoteAddr(), "name", startup.Parameters["application_name"])
	_ = raw.SetDeadline(time.Time{})
	go func() {
		defer cancel()
		_, _ = io.Copy(server, client)
	}()
	_, _ = io.Copy(client, server)
	_ = client.Close()
}

// accept negotiates TLS and reads the startup message. The connection is valid after an error too.
func (g *Gateway) accept(c net.Conn) (net.Conn, *pgproto3.StartupMessage, error) {
	for {
		_, encrypted := c.(*tls.Conn)
		message, err := pgproto3.NewBackend(c, c).ReceiveStartupMessage()
		if startup, ok := message.(*pgproto3.StartupMessage); err != nil || ok && encrypted {
			return c, startup, err
		}
		if encrypted {
			return c, nil, errors.New("expected a startup message")
		}
		switch message.(type) {
		case *pgproto3.GSSEncRequest:
			_, err = c.Write([]byte("N"))
		case *pgproto3.SSLRequest:
			var cert tls.Certificate
			if cert, err = g.Certificate(); err != nil {
				return c, nil, errors.New("postgres has not started on this node")
			}
			_, err = c.Write([]byte("S"))
			c = tls.Server(c, &tls.Config{Certificates: []tls.Certificate{cert}, MinVersion: tls.VersionTLS12})
		default:
			err = errors.New("the replication port needs TLS: use sslmode=require")
		}
		if err != nil {
			return c, nil, err
		}
	}
}

// parameters returns the startup parameters for Postgres. It drops all others, since "options"
// or another spelling could set the name too. A name is always sent, which overrides ALTER ROLE.
func (g *Gateway) parameters(given map[string]string) (map[string]string, error) {
	if given["user"] != Role || !slices.Contains([]string{"true", "on", "yes", "1"}, strings.ToLower(given["replication"])) {
		return nil, errors.New("this port accepts only physical replication as the role " + Role)
	}
	name := cmp.Or(given["application_name"], "external")
	if slices.ContainsFunc(g.ReservedPrefixes, func(p string) bool { return strings.HasPrefix(strings.ToLower(name), p) }) {
		name = "external." + name // no member's name has a dot
	}
	return map[string]string{"user": Role, "replication": "true", "application_name": name}, nil
}

// dial connects to Postgres and sends startup. The connection closes when ctx ends.
func (g *Gateway) dial(ctx context.Context, startup *pgproto3.StartupMessage) (net.Conn, error) {
	conf, err := g.ClientTLS()
	if err != nil {
		return nil, err
	}
	raw, err := (&net.Dialer{Timeout: startupTimeout}).DialContext(ctx, "tcp", g.Postgres)
	if err != nil {
		return nil, err
	}
	context.AfterFunc(ctx, func() { _ = raw.Close() })
	_ = raw.SetDeadline(time.Now().Add(startupTimeout))
	if err := send(raw, &pgproto3.SSLRequest{}); err != nil {
		return nil, err
	}
	var answer [1]byte
	if _, err := io.ReadFull(raw, answer[:]); err != nil || answer[0] != 'S' {
		return nil, cmp.Or(err, errors.New("postgres refused TLS"))
	}
	c := tls.Client(raw, conf)
	return c, cmp.Or(send(c, startup), raw.SetDeadline(time.Time{}))
}

func send(w io.Writer, m pgproto3.Message) error {
	data, err := m.Encode(nil)
	if err == nil {
		_, err = w.Write(data)
	}
	return err
}

// refuse uses the SQLSTATE after which libpq tries its next host.
func refuse(c net.Conn, why error) {
	_ = send(c, &pgproto3.ErrorResponse{Severity: "FATAL", Code: "57P03", Message: "holdfast: " + why.Error()})
}
