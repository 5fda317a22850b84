package proxy

import (
	"crypto/sha256"
	"crypto/tls"
	"fmt"
	"os"
	"path/filepath"

	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/infra/pki"
	"github.com/holdfast-db/holdfast/internal/proxy/protocol"
)

// credential is the part of proxy.yaml that `holdfast cert rotate` replaces while the proxy runs.
// It is zero for a proxy with a member's certificate.
type credential struct{ Token, CA string }

// StateFile returns the path of a proxy's state in dir. A cluster that is created again issues other
// tokens, and so does not meet this one's epochs.
func StateFile(dir string, c *config.Proxy) string {
	id := sha256.Sum256([]byte(c.Token))
	return filepath.Join(dir, fmt.Sprintf("proxy-%s-%x.json", c.Cluster, id[:4]))
}

// Reloader returns an Options.Reload for a proxy.yaml. If that file is frozen, as systemd's copy
// of a credential is, a rotation puts the new one beside the state.
func Reloader(file, stateFile string, frozen bool) func() (*config.Proxy, error) {
	if frozen {
		file = filepath.Join(filepath.Dir(stateFile), config.RotatedProxyFile)
		_ = os.Remove(file) // this start has loaded the newest
	}
	return func() (*config.Proxy, error) {
		text, err := config.ReadFile(file)
		if err != nil {
			return nil, err
		}
		c, err := config.ParseProxy(file, text)
		if err != nil {
			return nil, err
		}
		return c, c.ReadCredential(config.ReadFile)
	}
}

// reloadCredential adopts a changed credential of the same cluster for the next connections to agents.
func (p *proxy) reloadCredential() {
	if p.o.Reload == nil {
		return
	}
	now := p.credential.Load().credential
	c, err := p.o.Reload()
	if err != nil {
		return // the file may be half written
	}
	next := credential{c.Token, c.CA}
	if next == now || next.Token == "" || !pki.SameCluster([]byte(now.CA), []byte(next.CA)) {
		return
	}
	p.useCredential(next)
	// The next start looks for its state under the new token. This fails if that is the same file.
	_ = os.Symlink(filepath.Base(p.o.StateFile), StateFile(filepath.Dir(p.o.StateFile), c))
	p.log.Info("credential reloaded", "token_changed", next.Token != now.Token)
}

func (p *proxy) agentTLS() (*tls.Config, error) {
	if p.o.TLS != nil {
		return p.o.TLS()
	}
	return pki.ProxyClientTLS([]byte(p.credential.Load().CA))
}

// heldCredential is a credential with its CAs parsed once.
type heldCredential struct {
	credential
	trusts []pki.Generation
}

func (p *proxy) useCredential(c credential) {
	p.credential.Store(&heldCredential{c, pki.Generations([]byte(c.CA))})
}

// describe lets a rotation see that this proxy has read its new credential.
func (c *heldCredential) describe(r *protocol.Report) {
	if c.Token == "" {
		return
	}
	r.TokenID = protocol.TokenID(c.Token)
	for _, g := range c.trusts {
		r.Trusts = append(r.Trusts, string(g))
	}
}
