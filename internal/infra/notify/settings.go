// Package notify tells people about faults: by webhook, e-mail or a command, and by ceasing to
// call an uptime service. See DESIGN.md.
package notify

import (
	"cmp"
	"crypto/sha256"
	"encoding/base64"
	"errors"
	"fmt"
	"net"
	"net/mail"
	"net/url"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/sys/fileops"
)

// Settings is the notify section of node.yaml. Webhook, Ping and the password are secrets.
type Settings struct {
	Webhook string   `yaml:"webhook,omitempty"`
	Format  Format   `yaml:"format,omitempty" config:"keyword"` // default: by the webhook's host
	Email   Email    `yaml:"email,omitempty"`
	Command []string `yaml:"command,omitempty"` // a program and its arguments; no shell
	Ping    string   `yaml:"ping,omitempty"`
	Repeat  string   `yaml:"repeat,omitempty" config:"duration"` // while a fault lasts; default 4h
}

// Email names an SMTP server and the recipients.
type Email struct {
	Server       string   `yaml:"server,omitempty"` // host:port
	TLS          TLSMode  `yaml:"tls,omitempty" config:"keyword"`
	From         string   `yaml:"from,omitempty"`
	To           []string `yaml:"to,omitempty"`
	User         string   `yaml:"user,omitempty"`
	Password     string   `yaml:"password,omitempty"`
	PasswordFile string   `yaml:"password_file,omitempty"`
}

// Format is the body that a webhook expects.
type Format string

// The formats.
const (
	Slack   Format = "slack"
	Discord Format = "discord"
	Ntfy    Format = "ntfy"
	JSON    Format = "json"
)

// TLSMode is how the connection to an SMTP server is encrypted.
type TLSMode string

// The modes.
const (
	StartTLS    TLSMode = "starttls"
	ImplicitTLS TLSMode = "implicit"
	NoTLS       TLSMode = "none"
)

// Channel is a way to reach people. Its name is its key in Settings.
type Channel string

// The channels.
const (
	ByWebhook Channel = "webhook"
	ByEmail   Channel = "email"
	ByCommand Channel = "command"
	ByPing    Channel = "ping"
)

// Receiver is a channel's destination. Hosts with the same receiver take turns.
type Receiver struct {
	Channel Channel `json:"channel"`
	Digest  string  `json:"digest"` // too short to test a guess of the secret
}

// Receivers returns what is configured.
func (s Settings) Receivers() (all []Receiver) {
	add := func(c Channel, destination ...string) {
		if text := strings.Join(destination, ""); text != "" {
			all = append(all, Receiver{c, fmt.Sprintf("%.2x", sha256.Sum256([]byte(text)))})
		}
	}
	add(ByWebhook, s.Webhook)
	add(ByEmail, s.Email.To...)
	add(ByCommand, s.Command...)
	add(ByPing, s.Ping)
	return all
}

// Enabled reports whether anybody is told.
func (s Settings) Enabled() bool { return len(s.Receivers()) > 0 }

const maxRepeat = 24 * time.Hour

func (s Settings) repeat() time.Duration {
	d, _ := time.ParseDuration(cmp.Or(s.Repeat, "4h")) // Validate refuses the 0 of an error
	return d
}

func (s Settings) format() Format {
	u, err := url.Parse(s.Webhook)
	if s.Format != "" || err != nil {
		return s.Format
	}
	switch {
	case isDiscord(u) && !strings.HasSuffix(u.Path, "/slack"):
		return Discord
	case strings.HasPrefix(strings.ToLower(u.Hostname()), "ntfy."):
		return Ntfy
	}
	return Slack
}

func (e Email) tls() TLSMode {
	host, port, _ := net.SplitHostPort(e.Server)
	switch {
	case e.TLS != "":
		return e.TLS
	case port == "465":
		return ImplicitTLS
	case isLoopback(host):
		return NoTLS
	}
	return StartTLS
}

func isLoopback(host string) bool { return host == "localhost" || net.ParseIP(host).IsLoopback() }

// KeyError is an error about one key of Settings. It never quotes a secret.
type KeyError struct {
	Key string // such as email.to
	error
}

func keyError(key, text string) *KeyError { return &KeyError{key, errors.New(text)} }

// Validate checks the values without any I/O.
func (s Settings) Validate() *KeyError {
	switch d := s.repeat(); {
	case s.Format != "" && !slices.Contains([]Format{Slack, Discord, Ntfy, JSON}, s.Format):
		return keyError("format", "use slack (also for Mattermost), discord, ntfy or json")
	case s.Format != "" && s.Webhook == "":
		return keyError("webhook", "missing: the URL that receives the messages")
	case len(s.Command) > 0 && !filepath.IsAbs(s.Command[0]):
		return keyError("command", "give the program's absolute path, then its arguments, such as [/usr/local/bin/page, ops]")
	case d < time.Minute || d > maxRepeat:
		return keyError("repeat", "use a duration between 1m and 24h")
	case s.Ping != "" && s.Ping == s.Webhook:
		return keyError("ping", "this is the webhook's URL; give that of an uptime service, which alerts when the calls stop")
	}
	return cmp.Or(validateURL("webhook", s.Webhook), validateURL("ping", s.Ping), s.Email.validate())
}

func validateURL(key, text string) *KeyError {
	u, err := url.Parse(text)
	switch {
	case text == "":
		return nil
	case strings.ContainsFunc(text, func(r rune) bool { return r <= ' ' || r > '~' || r == '<' || r == '"' }):
		return keyError(key, "the URL contains a space or a special character; copy it again")
	case strings.Contains(text, "${"):
		return keyError(key, "holdfast does not expand variables; write the URL itself")
	case err != nil || u.Scheme != "http" && u.Scheme != "https" || u.Hostname() == "":
		return keyError(key, "give the whole URL, beginning with https://")
	case u.Port() != "" && !isPort(u.Port()):
		return keyError(key, "the URL's port must be between 1 and 65535")
	}
	return nil
}

func isPort(text string) bool {
	n, err := strconv.ParseUint(text, 10, 16)
	return err == nil && n > 0
}

func (e Email) validate() *KeyError {
	if e.Server+string(e.TLS)+e.From+e.User+e.Password+e.PasswordFile == "" && len(e.To) == 0 {
		return nil
	}
	host, port, err := net.SplitHostPort(e.Server)
	hasPassword := e.Password != "" || e.PasswordFile != ""
	switch {
	case err != nil || host == "" || !isPort(port) || strings.ContainsAny(host, "/@ "):
		return keyError("email.server", "give the SMTP server as host:port, such as smtp.example.com:587")
	case !slices.Contains([]TLSMode{StartTLS, ImplicitTLS, NoTLS}, e.tls()):
		return keyError("email.tls", "use starttls, implicit or none")
	case !isAddress(e.From):
		return keyError("email.from", "give the sender's address, such as holdfast@example.com")
	case len(e.To) == 0 || slices.ContainsFunc(e.To, func(a string) bool { return !isAddress(a) }):
		return keyError("email.to", "give one address or a list, such as [ops@example.com, dev@example.com]")
	case e.Password != "" && e.PasswordFile != "":
		return keyError("email.password_file", "give either password or password_file")
	case e.PasswordFile != "" && !filepath.IsAbs(e.PasswordFile):
		return keyError("email.password_file", "use an absolute path")
	case strings.HasPrefix(e.Password, "${") && strings.HasSuffix(e.Password, "}"):
		return keyError("email.password", "holdfast does not expand variables; use password_file")
	case hasPassword != (e.User != ""):
		return keyError("email.user", "a login needs both user and a password; put one with special characters in quotes")
	case hasPassword && e.tls() == NoTLS && !isLoopback(host):
		return keyError("email.tls", "the password would cross the network unencrypted; use starttls or implicit")
	}
	return nil
}

func isAddress(text string) bool {
	_, err := mail.ParseAddress(text)
	return err == nil
}

// CheckHost checks the files that the settings name.
func (s Settings) CheckHost() *KeyError {
	if len(s.Command) > 0 {
		if _, err := exec.LookPath(s.Command[0]); err != nil {
			return &KeyError{"command", fmt.Errorf("%w; name an executable file, with each argument as a further list item", err)}
		}
	}
	if _, err := s.Email.password(); err != nil {
		return &KeyError{"email.password_file", err}
	}
	return nil
}

func (e Email) password() (string, error) {
	if e.PasswordFile == "" {
		return e.Password, nil
	}
	text, err := fileops.ReadLimited(e.PasswordFile, fileops.SmallFileLimit)
	return strings.TrimRight(string(text), "\r\n"), err
}

const hidden = "(hidden)"

// Redacted returns the settings for display.
func (s Settings) Redacted() Settings {
	for _, secret := range []*string{&s.Webhook, &s.Ping} {
		if u, err := url.Parse(*secret); err == nil && *secret != "" {
			*secret = u.Scheme + "://" + u.Host + "/" + hidden
		}
	}
	if s.Email.Password != "" {
		s.Email.Password = hidden
	}
	if len(s.Command) > 1 {
		s.Command = []string{s.Command[0], hidden}
	}
	return s
}

// scrub removes the secrets from what a receiver answered. Servers quote the path in errors.
func (s Settings) scrub(text string) string {
	password, _ := s.Email.password()
	secrets := []string{password}
	if encode := base64.StdEncoding.EncodeToString; password != "" { // as AUTH LOGIN and PLAIN send it
		secrets = append(secrets, encode([]byte(password)), encode([]byte("\x00"+s.Email.User+"\x00"+password)))
	}
	for _, address := range slices.Concat([]string{s.Webhook, s.Ping}, s.Command[min(1, len(s.Command)):]) {
		if u, err := url.Parse(address); err == nil && u.Host != "" {
			login, _ := u.User.Password()
			secrets = append(secrets, login)
			secrets = append(secrets, strings.FieldsFunc(u.EscapedPath()+"/"+u.Path+"/"+u.RawQuery, func(r rune) bool { return strings.ContainsRune("/&=", r) })...)
		}
	}
	slices.SortFunc(secrets, func(a, b string) int { return len(b) - len(a) })
	for _, secret := range secrets {
		if len(secret) >= 6 {
			text = strings.ReplaceAll(text, secret, hidden)
		}
	}
	return text
}
