package notify

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"slices"
	"strconv"

	"github.com/wneessen/go-mail"
	"github.com/wneessen/go-mail/smtp"
)

// mailRoots replaces the system's certificates in tests.
var mailRoots *x509.CertPool

// sendMail writes to each recipient separately, so that a refused address does not keep the
// message from the others. It reports whether anybody got it.
func sendMail(ctx context.Context, e Email, m message) (reached bool, err error) {
	c, err := e.client(ctx)
	if err != nil {
		return false, err
	}
	if err := c.DialWithContext(ctx); err != nil {
		return false, fmt.Errorf("%s: %w", e.Server, err)
	}
	defer func() { _ = c.Close() }() // the messages were accepted or refused before
	for _, to := range e.To {
		msg := mail.NewMsg(mail.WithNoDefaultUserAgent())
		msg.Subject("[holdfast] " + m.title())
		msg.SetGenHeader("Auto-Submitted", "auto-generated")
		msg.SetBodyString(mail.TypeTextPlain, m.plain()+"\n")
		failure := errors.Join(msg.From(e.From), msg.To(to))
		if failure == nil {
			failure = c.Send(msg)
		}
		reached, err = reached || failure == nil, errors.Join(err, failure)
	}
	return reached, err
}

func (e Email) client(ctx context.Context) (*mail.Client, error) {
	host, portText, _ := net.SplitHostPort(e.Server) // was validated
	port, _ := strconv.Atoi(portText)
	password, err := e.password()
	if err != nil {
		return nil, err
	}
	secure := &tls.Config{ServerName: host, RootCAs: mailRoots, MinVersion: tls.VersionTLS12}
	dial := func(dialCtx context.Context, network, address string) (net.Conn, error) {
		conn, err := new(net.Dialer).DialContext(dialCtx, network, address)
		if err != nil {
			return nil, err
		}
		context.AfterFunc(ctx, func() { _ = conn.Close() }) // the library waits for the greeting without a limit
		if e.tls() == ImplicitTLS {
			return tls.Client(conn, secure), nil
		}
		return conn, nil
	}
	policy := mail.NoTLS
	if e.tls() == StartTLS {
		policy = mail.TLSMandatory
	}
	options := []mail.Option{mail.WithTLSPolicy(policy), mail.WithTLSConfig(secure), mail.WithPort(port), mail.WithDialContextFunc(dial), mail.WithTimeout(sendTimeout)}
	if e.User != "" {
		auth := mail.WithSMTPAuth(mail.SMTPAuthAutoDiscover)
		if e.tls() != StartTLS { // it is on loopback, or dial encrypts it without the library's knowledge
			auth = mail.WithSMTPAuthCustom(&plainOrLogin{smtp.PlainAuth("", e.User, password, host, true), smtp.LoginAuth(e.User, password, host, true)})
		}
		options = append(options, auth, mail.WithUsername(e.User), mail.WithPassword(password))
	}
	return mail.NewClient(host, options...)
}

// plainOrLogin uses LOGIN if the server does not offer PLAIN.
type plainOrLogin struct {
	smtp.Auth
	login smtp.Auth
}

func (a *plainOrLogin) Start(server *smtp.ServerInfo) (string, []byte, error) {
	if !slices.Contains(server.Auth, "PLAIN") {
		a.Auth = a.login
	}
	return a.Auth.Start(server)
}
