package notify

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"mime/quotedprintable"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"
	"unicode/utf8"

	"github.com/emersion/go-sasl"
	"github.com/emersion/go-smtp"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

const (
	secretPath = "/services/T0001/s3cr3tT0ken"
	hostile    = "table ```\n<!channel> @everyone <http://x|y> & \x1b[31m\r\nBcc: x@example.com \xff"
)

// Over HTTP/2, every retry would use the connection that has stopped answering.
func TestWebhookUsesHTTP1(t *testing.T) {
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { fmt.Fprint(w, r.Proto) }))
	server.EnableHTTP2, server.TLS = true, &tls.Config{NextProtos: []string{"h2", "http/1.1"}}
	server.StartTLS()
	defer server.Close()
	transport := cmp.Or(client.Transport, http.DefaultTransport).(*http.Transport).Clone()
	transport.TLSClientConfig = cmp.Or(transport.TLSClientConfig, &tls.Config{})
	transport.TLSClientConfig.RootCAs = x509.NewCertPool()
	transport.TLSClientConfig.RootCAs.AddCert(server.Certificate())
	defer transport.CloseIdleConnections()
	answer, err := (&http.Client{Transport: transport}).Get(server.URL)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = answer.Body.Close() }()
	if answer.Proto != "HTTP/1.1" {
		t.Errorf("the request used %s", answer.Proto)
	}
}

func sample(n int) message {
	m := message{subject: "shop", sender: "a"}
	for i := range n {
		m.notices = append(m.notices, Notice{State: Firing, Fault: Fault{Key: fmt.Sprint(i), Kind: "disk", Node: "b", Severity: alarm.Critical,
			Text: fmt.Sprintf("fault%d %s%s", i, hostile, strings.Repeat("é<", 2000*(i%2))), Meaning: "Safe.", Action: "Free space."}})
	}
	return m
}

var outsideCode = regexp.MustCompile("(?s)```.*?```")

// service answers as each format's service documents it, and returns the text that it would show.
func service(f Format, r *http.Request) (status int, shown string) {
	body, _ := io.ReadAll(r.Body)
	var v struct {
		Text, Content string
		Version       int
		Mentions      *struct{ Parse []string } `json:"allowed_mentions"`
	}
	isJSON := r.Header.Get("Content-Type") == "application/json" && json.Unmarshal(body, &v) == nil
	switch {
	case r.Method != http.MethodPost || !utf8.Valid(body):
	case f == Slack && isJSON && v.Text != "" && len(v.Text) <= 4000 && !strings.Contains(v.Text, "<") && !strings.Contains(outsideCode.ReplaceAllString(v.Text, ""), "@"):
		return http.StatusOK, v.Text
	case f == Discord && isJSON && utf8.RuneCountInString(v.Content) <= 2000 && v.Mentions != nil && len(v.Mentions.Parse) == 0 && r.URL.Query().Get("wait") == "true":
		return http.StatusOK, v.Content
	case f == Ntfy && len(body) <= 4096 && strings.HasPrefix(r.Header.Get("Title"), "shop: CRITICAL disk on b") && r.Header.Get("Priority") == "urgent":
		return http.StatusOK, string(body)
	case f == JSON && isJSON && v.Version == 1:
		return http.StatusNoContent, v.Text
	}
	return http.StatusBadRequest, ""
}

func TestFormats(t *testing.T) {
	for _, f := range []Format{Slack, Discord, Ntfy, JSON} {
		t.Run(string(f), func(t *testing.T) {
			t.Parallel()
			shown := make(chan string, 10)
			server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				status, text := service(f, r)
				shown <- text
				w.WriteHeader(status)
			}))
			defer server.Close()
			sent, err := Settings{Webhook: server.URL + secretPath, Format: f}.send(t.Context(), ByWebhook, sample(4))
			var all string
			for range len(shown) {
				all += <-shown
			}
			if sent != 4 || err != nil || strings.Count(all, "Next step: Free space.") != 4 || !strings.Contains(all, "fault3") || strings.ContainsAny(all, "\x1b\r") {
				t.Errorf("sent %d: %v\n%s", sent, err, all)
			}
		})
	}
}

func TestFormatByHost(t *testing.T) {
	for address, want := range map[string]Format{"https://hooks.slack.com/x": Slack, "https://chat.example.com/hooks/x": Slack, "https://ntfy.sh/x": Ntfy,
		"https://discord.com/api/webhooks/1/x": Discord, "https://discord.com/api/webhooks/1/x/slack": Slack, "https://notdiscord.com/x": Slack} {
		if got := (Settings{Webhook: address}).format(); got != want {
			t.Errorf("%s: got %s", address, got)
		}
	}
}

// These requests are only built, because their hosts are those of the real services.
func TestRequestsForKnownServices(t *testing.T) {
	m := message{subject: "shop", notices: []Notice{{State: Firing, Fault: Fault{Kind: "disk", Text: "read 10.0.0.1:5->10.0.0.2:7400 && <!here> &lt;"}}}}
	for _, c := range []struct{ address, sentTo, agent, text string }{
		{"https://discord.com/api/webhooks/1/x", "https://discord.com/api/v10/webhooks/1/x?wait=true", "DiscordBot (", "<!here>"},
		{"https://discord.com/api/v9/webhooks/1/x?thread_id=2", "https://discord.com/api/v9/webhooks/1/x?thread_id=2&wait=true", "DiscordBot (", "<!here>"},
		{"https://discord.com/api/webhooks/1/x/slack", "https://discord.com/api/v10/webhooks/1/x/slack", "DiscordBot (", "&lt;!here"},
		{"https://chat.example.com/api/webhooks/x", "", "", "5->10.0.0.2:7400 && &lt;!here> &amp;lt;"},
		{"https://prod-1.westus.logic.azure.com:443/workflows/1?sp=%2Ftriggers", "", "", "type:TextRun"},
		{"https://a.1.environment.api.powerplatform.com/powerautomate/1", "", "", "contentType:application/vnd.microsoft.card.adaptive"},
	} {
		u, _ := url.Parse(c.address)
		header, body := encode(u, Settings{Webhook: c.address}.format(), m)
		var fields map[string]any
		if err := json.Unmarshal(body, &fields); err != nil || !strings.Contains(fmt.Sprint(fields), c.text) {
			t.Errorf("%s: the body is %v: %v", c.address, fields, err)
		}
		if agent := header.Get("User-Agent"); u.String() != cmp.Or(c.sentTo, c.address) || !strings.HasPrefix(agent, c.agent) {
			t.Errorf("%s: sent to %s as %q", c.address, u, agent)
		}
	}
}

func TestFailedDeliveries(t *testing.T) {
	for _, c := range []struct {
		channel    Channel
		status     int
		body, want string
		wait       time.Duration
	}{
		{ByWebhook, 404, "no_service at " + secretPath, "404 Not Found: no_service", 0},
		{ByWebhook, 429, "rate_limited", "429", 7 * time.Second},
		{ByWebhook, 302, "", "final URL", 0},
		{ByWebhook, 200, "<!DOCTYPE html><title>Sign in</title>", "a web page", 0},
		{ByPing, 200, "OK (not found)", "does not know", 0},
		{ByWebhook, 0, "", "connection refused", 0},
	} {
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Location", "/")
			if c.wait > 0 {
				w.Header().Set("Retry-After", "7")
			}
			w.WriteHeader(c.status)
			fmt.Fprint(w, c.body)
		}))
		if c.status == 0 {
			server.Close()
		}
		sent, err := Settings{Webhook: server.URL + secretPath, Ping: server.URL + secretPath}.send(t.Context(), c.channel, sample(1))
		if busy, _ := errors.AsType[busyError](err); sent != 0 || err == nil || !strings.Contains(err.Error(), c.want) || strings.Contains(err.Error(), "s3cr3t") || busy.wait != c.wait {
			t.Errorf("status %d: sent %d: %v", c.status, sent, err)
		}
		server.Close()
	}
}

func TestCommand(t *testing.T) {
	out := filepath.Join(t.TempDir(), "out")
	if _, err := (Settings{Command: []string{"/bin/sh", "-c", `{ echo "$HOLDFAST_TITLE"; cat; } >"$0"`, out}}).send(t.Context(), ByCommand, sample(1)); err != nil {
		t.Fatal(err)
	}
	text, _ := os.ReadFile(out)
	title, input, _ := strings.Cut(string(text), "\n")
	var p Payload
	if err := json.Unmarshal([]byte(input), &p); err != nil || title != "shop: CRITICAL disk on b" || p.Events[0].State != Firing {
		t.Errorf("got %s: %v", text, err)
	}
	if _, err := (Settings{Command: []string{"/bin/sh", "-c", "echo cannot post to $0 >&2; exit 7", "https://h" + secretPath}}).send(t.Context(), ByCommand, sample(1)); err == nil ||
		!strings.Contains(err.Error(), "cannot post") || strings.Contains(err.Error(), "s3cr3t") {
		t.Errorf("got %v", err)
	}
}

// mailbox is the session of an SMTP server that needs a login.
type mailbox struct {
	loggedIn  bool
	mechanism string
	got       chan string
}

func (*mailbox) Reset()                     {}
func (*mailbox) Logout() error              { return nil }
func (m *mailbox) AuthMechanisms() []string { return []string{"CRAM-MD5", m.mechanism} } // the first never succeeds

// loginServer is the LOGIN mechanism.
type loginServer struct {
	*mailbox
	answers []string
}

func (s *loginServer) Next(response []byte) (challenge []byte, done bool, err error) {
	if response != nil {
		s.answers = append(s.answers, string(response))
	}
	if len(s.answers) < 2 {
		return []byte([]string{"Username:", "Password:"}[len(s.answers)]), false, nil
	} else {
		s.loggedIn = s.answers[0] == "ops" && s.answers[1] == "test-only"
		if !s.loggedIn {
			return nil, true, smtp.ErrAuthFailed
		}
	}
	return nil, true, nil
}

func (m *mailbox) Auth(mechanism string) (sasl.Server, error) {
	if mechanism != m.mechanism {
		return nil, smtp.ErrAuthUnknownMechanism
	} else if mechanism == sasl.Login {
		return &loginServer{mailbox: m}, nil
	}
	return sasl.NewPlainServer(func(_, user, password string) error {
		m.loggedIn = user == "ops" && password == "test-only"
		if !m.loggedIn {
			return smtp.ErrAuthFailed
		}
		return nil
	}), nil
}

func (m *mailbox) Mail(string, *smtp.MailOptions) error {
	if !m.loggedIn {
		return smtp.ErrAuthRequired
	}
	return nil
}

func (*mailbox) Rcpt(to string, _ *smtp.RcptOptions) error {
	if to == "gone@example.com" {
		return &smtp.SMTPError{Code: 550, Message: "no such user"}
	}
	return nil
}

func (m *mailbox) Data(r io.Reader) error {
	text, err := io.ReadAll(quotedprintable.NewReader(r))
	m.got <- string(text)
	return err
}

func TestEmail(t *testing.T) {
	for _, mechanism := range []string{sasl.Plain, sasl.Login} {
		t.Run(mechanism, func(t *testing.T) { testEmail(t, mechanism) })
	}
	s := Settings{Email: Email{User: "u", Password: "SECRETPW"}}
	if got := s.scrub("535 AUTH PLAIN AHUAU0VDUkVUUFc="); got != "535 AUTH PLAIN "+hidden {
		t.Errorf("an echo of the login is shown as %q", got)
	}
}

func testEmail(t *testing.T, mechanism string) {
	borrowed := httptest.NewTLSServer(nil) // for its certificate
	borrowed.Close()
	secure := &tls.Config{Certificates: borrowed.TLS.Certificates, MinVersion: tls.VersionTLS12}
	mailRoots = x509.NewCertPool()
	mailRoots.AddCert(borrowed.Certificate())
	for _, c := range []struct {
		server, client TLSMode
		password, to   string
		mails          int
		failure        string
	}{
		{NoTLS, "", "test-only", "b@example.com", 2, ""},
		{StartTLS, StartTLS, "test-only", "b@example.com", 2, ""},
		{ImplicitTLS, ImplicitTLS, "test-only", "b@example.com", 2, ""},
		{NoTLS, StartTLS, "test-only", "b@example.com", 0, "STARTTLS"},
		{StartTLS, StartTLS, "mistaken", "b@example.com", 0, "535"},
		{StartTLS, StartTLS, "test-only", "gone@example.com", 1, "no such user"},
	} {
		got := make(chan string, 2)
		server := smtp.NewServer(smtp.BackendFunc(func(*smtp.Conn) (smtp.Session, error) { return &mailbox{got: got, mechanism: mechanism}, nil }))
		l, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		server.AllowInsecureAuth = c.server == NoTLS
		switch c.server {
		case StartTLS:
			server.TLSConfig = secure
		case ImplicitTLS:
			l = tls.NewListener(l, secure)
		}
		go func() { _ = server.Serve(l) }()
		s := Settings{Email: Email{Server: l.Addr().String(), TLS: c.client, From: "holdfast@example.com", To: []string{c.to, "a@example.com"}, User: "ops", Password: c.password}}
		sent, err := s.send(t.Context(), ByEmail, sample(1))
		if len(got) != c.mails || (sent == 1) != (c.mails > 0) || (err == nil) != (c.failure == "") || !strings.Contains(fmt.Sprint(err), c.failure) {
			t.Errorf("%+v: %d mails, sent %d: %v", c, len(got), sent, err)
		} else if c.mails > 0 {
			if text := <-got; !strings.Contains(text, "Subject: [holdfast] shop: CRITICAL disk on b") || strings.Contains(text, "\nBcc:") {
				t.Errorf("got %s", text)
			}
		}
		_ = server.Close()
	}
}

// A receiver that hangs holds up neither the notifier nor another receiver, and a restart repeats nothing.
func TestNotifier(t *testing.T) {
	hang := make(chan struct{})
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		<-hang
		w.WriteHeader(http.StatusGone)
	}))
	defer server.Close()
	release := sync.OnceFunc(func() { close(hang) })
	defer release()
	dir, alarms := t.TempDir(), make(chan string, 100)
	s := Settings{Webhook: server.URL, Command: []string{"/bin/sh", "-c", `echo >>"$0"`, dir + "/runs"}}
	o := Options{File: dir + "/saved", OnFailure: func(text string) { alarms <- text }, Log: slog.New(slog.DiscardHandler)}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	await := func(what string, done func() bool) {
		t.Helper()
		if wait.Until(ctx, 10*time.Millisecond, done) != nil {
			t.Fatal("timed out waiting for " + what)
		}
	}
	n, seen := New(o, s), Observation{Faults: []Fault{{Key: "disk"}}}
	go n.save(ctx)
	n.step(ctx, time.Now(), seen)
	n.step(ctx, time.Now(), seen)
	await("the command", func() bool { return len(n.Report().Told) == 1 })
	release()
	await("the alarm", func() bool { return len(alarms) > 0 && strings.Contains(<-alarms, "410 Gone") })
	await("the saved failure", func() bool {
		n = New(Options{File: o.File, OnFailure: func(string) {}, Log: o.Log}, s)
		return len(n.Report().Failures) == 1
	})
	n.tracker.observe(time.Now(), seen, s.Receivers())
	n.tracker.observe(time.Now(), seen, s.Receivers())
	if webhook, command := n.tracker.due(s.Receivers()[0]), n.tracker.due(s.Receivers()[1]); len(webhook) != 1 || len(command) != 0 {
		t.Errorf("after a restart, %v and %v are due", webhook, command)
	}
	n.Configure(Settings{Webhook: server.URL + "/other"})
	if len(n.Report().Failures) != 0 {
		t.Error("a new receiver has inherited the failure")
	}
}

func TestAnotherHostsMessageIsSaved(t *testing.T) {
	s, o := Settings{Command: []string{"/bin/true"}}, Options{File: t.TempDir() + "/saved", OnFailure: func(string) {}, Log: slog.New(slog.DiscardHandler)}
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	n := New(o, s)
	go n.save(ctx)
	for _, id := range []string{"fault", "end"} {
		told := Record{ID: id, To: s.Receivers()[0], Fault: Fault{Key: "disk"}, Firing: id == "fault"}
		n.step(ctx, time.Now(), Observation{Before: []Report{{Told: []Record{told}}}})
		if wait.Until(ctx, time.Millisecond, func() bool { saved := New(o, s).Report().Told; return len(saved) == 1 && saved[0].ID == id }) != nil {
			t.Fatalf("a restart forgets that the %s was told", id)
		}
	}
}

// Events from before notifications were turned on are old news, but those from before a restart may be untold.
func TestSince(t *testing.T) {
	on, o := Settings{Command: []string{"/bin/true"}}, Options{File: t.TempDir() + "/saved", OnFailure: func(string) {}, Log: slog.New(slog.DiscardHandler)}
	n, before := New(o, Settings{}), time.Now()
	n.Configure(on)
	since := n.Since()
	n.Configure(on)
	if since.Before(before) || !n.Since().Equal(since) {
		t.Errorf("turned on after %v, it gives %v and then %v", before, since, n.Since())
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	go n.save(ctx)
	if wait.Until(ctx, time.Millisecond, func() bool { return New(o, on).Since().Equal(since) }) != nil {
		t.Error("a restart changes which events are old news")
	}
}
