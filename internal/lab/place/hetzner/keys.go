package hetzner

import (
	"cmp"
	"crypto/ed25519"
	"encoding/pem"
	"fmt"
	"os"
	"strings"

	"golang.org/x/crypto/ssh"

	"github.com/holdfast-db/holdfast/internal/infra/remote"
)

const loginKeyFile = "id_ed25519"

// newKey returns an Ed25519 key pair in OpenSSH's formats.
func newKey() (private []byte, public string, err error) {
	key := ed25519.NewKeyFromSeed(randomBytes(ed25519.SeedSize))
	block, err := ssh.MarshalPrivateKey(key, "")
	if err != nil {
		return nil, "", err
	}
	pub, err := ssh.NewPublicKey(key.Public())
	if err != nil {
		return nil, "", err
	}
	return pem.EncodeToMemory(block), strings.TrimSpace(string(ssh.MarshalAuthorizedKey(pub))), nil
}

// newLoginKey stores the run's client key and returns its public half.
func (d *runDir) newLoginKey() (string, error) {
	private, public, err := newKey()
	if err != nil {
		return "", err
	}
	return public, os.WriteFile(d.file(loginKeyFile), private, 0o600)
}

// cloudConfig sets the host key. It also stops the timers that would take apt's
// locks, restart services or trim disks during a measurement.
const cloudConfig = `#cloud-config
ssh_pwauth: false
ssh_deletekeys: true
ssh_keys:
  ed25519_private: %q
  ed25519_public: %q
bootcmd:
  - systemctl mask --now --no-block apt-daily.timer apt-daily-upgrade.timer fstrim.timer || true
`

// newUserData generates and pins a server's host key. The API does not report
// host keys, so supplying one is the only way to verify the first connection.
func (d *runDir) newUserData(role string) (string, error) {
	private, public, err := newKey()
	if err != nil {
		return "", err
	}
	return fmt.Sprintf(cloudConfig, private, public), os.WriteFile(d.knownHosts(role), []byte(role+" "+public+"\n"), 0o600)
}

func (d *runDir) knownHosts(role string) string { return d.file("known_hosts." + role) }

// host reaches a server with the run's keys alone. Addresses are reused, so the
// user's known_hosts is neither read nor written.
func (d *runDir) host(role, ip, config string) remote.Host {
	escape := strings.NewReplacer(`\`, `\\`, `"`, `\"`, "%", "%%").Replace
	return remote.Host{Target: "root@" + ip, Config: cmp.Or(config, os.DevNull), Options: []string{
		`IdentityFile="` + escape(d.file(loginKeyFile)) + `"`, "IdentitiesOnly=yes",
		`UserKnownHostsFile="` + escape(d.knownHosts(role)) + `"`, "GlobalKnownHostsFile=" + os.DevNull,
		"HostKeyAlias=" + role, "StrictHostKeyChecking=yes", "CheckHostIP=no", "UpdateHostKeys=no", "ControlPath=none",
	}}
}
