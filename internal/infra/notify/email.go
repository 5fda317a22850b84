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
		options = append(options, mail.WithSMTPAuthCustom(&passwordAuth{user: e.User, password: password}))
	}
	return mail.NewClient(host, options...)
}

// passwordAuth prefers the mechanisms that send the password, because some servers offer others
// that cannot succeed. The connection is encrypted or on loopback, which the library does not always know.
type passwordAuth struct {
	smtp.Auth
	user, password string
}

func (a *passwordAuth) Start(server *smtp.ServerInfo) (string, []byte, error) {
	switch offers := func(mechanism string) bool { return slices.Contains(server.Auth, mechanism) }; {
	case offers("PLAIN"):
		a.Auth = smtp.PlainAuth("", a.user, a.password, server.Name, true)
	case offers("LOGIN"):
		a.Auth = smtp.LoginAuth(a.user, a.password, server.Name, true)
	case offers("SCRAM-SHA-256"):
		a.Auth = smtp.ScramSHA256Auth(a.user, a.password)
	case offers("SCRAM-SHA-1"):
		a.Auth = smtp.ScramSHA1Auth(a.user, a.password)
	case offers("NTLM"):
		a.Auth = smtp.NTLMAuth(a.user, a.password, "")
	case offers("CRAM-MD5"):
		a.Auth = smtp.CRAMMD5Auth(a.user, a.password)
	default:
		return "", nil, errors.New("the server offers no login with a password here; check email.tls, or use another server")
	}
	return a.Auth.Start(server)
}
