package branch

import (
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/infra/pki"
	"github.com/holdfast-db/holdfast/internal/postgres/localpg"
	"github.com/holdfast-db/holdfast/internal/sys/atomicfile"
)

// This file has how clients reach a scrubbed branch.

const passwordName, certName, keyName = "password", "branch.crt", "branch.key"

// tlsSettings are those of a scrubbed branch.
var tlsSettings = map[string]string{"ssl": "on", "ssl_cert_file": certName, "ssl_key_file": keyName, "ssl_ca_file": "", "ssl_crl_file": "", "ssl_dh_params_file": ""}

// password returns the branch's own password. A replacement keeps it, so that clients need no change.
func (b *Branch) password() (string, error) {
	b.PasswordFile = filepath.Join(b.home(), passwordName)
	text, err := os.ReadFile(b.PasswordFile)
	if errors.Is(err, fs.ErrNotExist) {
		text = []byte(rand.Text() + "\n")
		err = atomicfile.Write(b.PasswordFile, text, 0o600)
	}
	password := strings.TrimSpace(strings.TrimPrefix(string(text), "\ufeff"))
	if err == nil && password == "" {
		err = fmt.Errorf("%s is empty: write a password into it, or remove it to get a new one", b.PasswordFile)
	}
	return password, err
}

// admitLogins replaces the rules for TCP with one for each scrubbed database. Only loopback needs no TLS.
func (b *Branch) admitLogins(in localpg.Install, data *os.Root) error {
	pair, err := pki.SelfSigned(pki.Request{CommonName: "holdfast branch", Hosts: []string{b.host()}, Server: true,
		NotBefore: time.Now().AddDate(0, 0, -1), NotAfter: time.Now().AddDate(10, 0, 0)})
	if err != nil {
		return err
	}
	local, err := data.ReadFile("pg_hba.conf")
	if err != nil {
		return err
	}
	var hba []byte
	for line := range strings.Lines(string(local)) {
		if strings.Contains(line, " peer map=owner") {
			hba = append(hba, line...)
		}
	}
	quote := func(name string) string { return `"` + strings.NewReplacer(`"`, `""`, "\n", "").Replace(name) + `"` }
	for _, l := range b.Logins {
		hba = fmt.Appendf(hba, "hostssl %[1]s all scram-sha-256\nhost %[1]s 127.0.0.0/8 scram-sha-256\nhost %[1]s ::1/128 scram-sha-256\n", quote(l.Database)+" "+quote(l.Role))
	}
	for name, text := range map[string][]byte{"pg_hba.conf": hba, certName: pair.CertPEM, keyName: pair.KeyPEM} {
		if err := writeSynced(in, data, name, text); err != nil {
			return err
		}
	}
	return nil
}

// writeSynced writes a file of the data directory durably. A restart after a power cut must not
// find an older pg_hba.conf.
func writeSynced(in localpg.Install, data *os.Root, name string, text []byte) error {
	f, err := data.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	_, err = f.Write(text)
	if err := errors.Join(err, f.Sync(), f.Close()); err != nil {
		return fmt.Errorf("write %s: %w", name, err)
	}
	return in.Chown(data, name)
}

// host returns the address on which the branch listens.
func (b *Branch) host() string {
	if b.Listen == "" {
		return "127.0.0.1"
	}
	return b.Listen
}

// Address returns the branch's host and port.
func (b *Branch) Address() string { return net.JoinHostPort(b.host(), fmt.Sprint(b.Port)) }
