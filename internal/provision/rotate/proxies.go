package rotate

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"path"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/infra/pki"
	"github.com/holdfast-db/holdfast/internal/infra/remote"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/provision/clusterdir"
	"github.com/holdfast-db/holdfast/internal/proxy/protocol"
	"github.com/holdfast-db/holdfast/internal/sys/atomicfile"
)

// ProxyHost is a host that has a proxy.yaml.
type ProxyHost struct {
	Target string // an ssh destination
	File   string // default /etc/holdfast/CLUSTER/proxy.yaml
}

// token is the new token of one credential.
type token struct{ name, secret string }

// proxyFile is a proxy.yaml on a host.
type proxyFile struct {
	ssh    remote.Host
	path   string
	text   []byte
	config *config.Proxy // with the contents of token_file and ca_file
	name   string        // of its credential
}

// readProxyFiles finds the credential that each file has.
func (r *rotation) readProxyFiles(ctx context.Context) error {
	r.proxies = make([]*proxyFile, len(r.Proxies))
	return remote.Each(r.Proxies, func(i int, h ProxyHost) error {
		p := &proxyFile{ssh: r.access.Host(h.Target), path: cmp.Or(h.File, "/etc/holdfast/"+r.Cluster+"/proxy.yaml")}
		if err := p.read(ctx); err != nil {
			return fmt.Errorf("read the proxy's file: %w\nIf that host is gone, remove it from %s in the old directory", err, clusterdir.AccessFile)
		}
		known := r.members[0].reply.Tokens
		at := slices.IndexFunc(known, func(c cluster.ProxyCredential) bool { return c.TokenHash == protocol.HashToken(p.config.Token) })
		if at < 0 || !pki.SameCluster([]byte(p.config.CA), r.members[0].reply.CA) {
			return fmt.Errorf("%w: %s on %s has no valid credential of %s: leave that host out, and issue a new one afterwards", ErrRefused, p.path, h.Target, r.Cluster)
		}
		p.name, r.proxies[i] = known[at].Name, p
		return nil
	})
}

func (p *proxyFile) read(ctx context.Context) error {
	text, err := p.ssh.Run(ctx, "cat", "--", p.path)
	if err != nil {
		return err
	}
	p.text = []byte(text)
	if p.config, err = config.ParseProxy(p.ssh.Target+":"+p.path, p.text); err != nil {
		return err
	}
	return p.config.ReadCredential(func(name string) ([]byte, error) {
		text, err := p.ssh.Run(ctx, "cat", "--", name)
		return []byte(text), err
	})
}

func (r *rotation) credentialFile(name string) string {
	return filepath.Join(r.Dir, "proxy-"+name+".yaml")
}

// addTokens saves a new token for each credential, and then makes it valid beside the old one.
func (r *rotation) addTokens(ctx context.Context) error {
	m := r.members[0]
	for _, c := range m.reply.Tokens {
		if slices.ContainsFunc(r.tokens, func(t token) bool { return t.name == c.Name }) {
			continue
		}
		t := token{c.Name, config.ProxyTokenPrefix + rand.Text()}
		text, err := config.ReadFile(r.credentialFile(t.name))
		if err == nil {
			var saved *config.Proxy
			if saved, err = config.ParseProxy(r.credentialFile(t.name), text); err == nil {
				t.secret = saved.Token
			}
		}
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		if err := r.saveCredential(t, m.reply.CA); err != nil {
			return err
		}
		r.tokens = append(r.tokens, t)
	}
	return m.step(ctx, api.RotateRequest{Step: api.RotateAddTokens, Tokens: r.newTokens()})
}

func (r *rotation) saveCredential(t token, caPEM []byte) error {
	p := config.DefaultProxy()
	p.Cluster, p.Token, p.CA = r.Cluster, t.secret, string(caPEM)
	for _, h := range r.members[0].reply.Members.Hosts {
		p.Agents = append(p.Agents, h.Address)
	}
	return atomicfile.Write(r.credentialFile(t.name), p.Encode(t.name), 0o600)
}

func (r *rotation) newTokens() (all []cluster.ProxyCredential) {
	for _, t := range r.tokens {
		all = append(all, cluster.ProxyCredential{Name: t.name, TokenHash: protocol.HashToken(t.secret)})
	}
	return all
}

func (r *rotation) installProxyCredentials(ctx context.Context) error {
	for _, p := range r.proxies {
		r.Progress(p.ssh.Target + ": give the proxy a new token")
	}
	return r.writeProxyFiles(ctx, pki.AlsoTrusting)
}

func (r *rotation) dropOldCAFromProxies(ctx context.Context) error {
	for _, t := range r.tokens {
		if err := r.saveCredential(t, r.ca.CertPEM); err != nil {
			return err
		}
	}
	return r.writeProxyFiles(ctx, pki.OnlyTrusting)
}

func (r *rotation) writeProxyFiles(ctx context.Context, merge func(caPEM, nextPEM []byte) ([]byte, error)) error {
	return remote.Each(r.proxies, func(_ int, p *proxyFile) error {
		ca, err := merge([]byte(p.config.CA), r.ca.CertPEM)
		if err != nil {
			return err
		}
		i := slices.IndexFunc(r.tokens, func(t token) bool { return t.name == p.name })
		if i < 0 {
			return fmt.Errorf("the credential %s was revoked during the rotation: leave %s out", p.name, p.ssh.Target)
		}
		if err := p.write(ctx, r.tokens[i].secret, string(ca)); err != nil {
			return fmt.Errorf("write the proxy's credential: %w", err)
		}
		return nil
	})
}

// replaceScript replaces the file $1 with $2 bytes, and keeps its owner and mode. A container that has
// the file mounted still sees the old inode, so that gets the text too. A proxy under systemd cannot
// read $1, and gets a copy in its state directory $3.
const replaceScript = `file=$(readlink -f "$1"); tmp=$(mktemp "$file.XXXXXX")
trap 'rm -f "$tmp"' EXIT
cat >"$tmp"
[ "$(stat -c %s "$tmp")" = "$2" ] || { echo "the upload was cut short" >&2; exit 1; }
chown "$(stat -c %u:%g "$file")" "$tmp"; chmod "$(stat -c %a "$file")" "$tmp"; sync "$tmp"
exec 3<"$file"
mv -fT "$tmp" "$file"; sync "$(dirname "$file")"
cat "$file" >/proc/self/fd/3
if [ -d "$3/." ] && [ -n "$3" ]; then
	install -T -m 600 -o "$(stat -c %u "$3/.")" "$file" "$3/` + config.RotatedProxyFile + `"
fi`

func (p *proxyFile) write(ctx context.Context, token, ca string) error {
	text, err := config.WithProxyCredential(p.ssh.Target+":"+p.path, p.text, token, ca)
	if err != nil {
		return err
	}
	unitState := "" // see holdfast-proxy@.service
	if instance, ok := strings.CutPrefix(path.Dir(p.path), "/etc/holdfast/"); ok && path.Base(p.path) == "proxy.yaml" {
		unitState = "/var/lib/holdfast-proxy-" + instance
	}
	for _, f := range []struct{ path, text, copyTo string }{{p.config.CAFile, ca, ""}, {p.config.TokenFile, token + "\n", ""}, {p.path, string(text), unitState}} {
		if f.path == "" {
			continue
		}
		args := remote.Shell(replaceScript, f.path, strconv.Itoa(len(f.text)), f.copyTo)
		if err := p.ssh.Exec(ctx, remote.Cmd{Args: args, Stdin: strings.NewReader(f.text)}); err != nil {
			return err
		}
	}
	return nil
}

func (r *rotation) hasNewCredential(p protocol.Proxy) bool {
	usesMemberCertificate := p.TokenID == "" && slices.ContainsFunc(r.members, func(m *member) bool { return m.name() == p.Name }) && len(p.Agents) == 0
	hasToken := slices.ContainsFunc(r.tokens, func(t token) bool { return protocol.TokenID(t.secret) == p.TokenID })
	return usesMemberCertificate || hasToken && slices.Contains(p.Trusts, string(r.ca.Generation()))
}

// proxyReadTime is ample for a proxy to notice its new file, and to report that.
const proxyReadTime = 10 * time.Second

// awaitProxies stops the rotation while the next steps would cut off an application.
func (r *rotation) awaitProxies(ctx context.Context) error {
	short := *r
	short.Timeout = min(r.Timeout, proxyReadTime)
	err := short.await(ctx, func(s api.Status) string {
		var lines []string
		for _, p := range s.Proxies {
			switch {
			case !p.Connected || r.hasNewCredential(p):
			case p.TokenID == "":
				lines = append(lines, "  "+p.Label()+" runs holdfast "+p.Version+", which cannot change its credential: upgrade and restart it")
			default:
				lines = append(lines, "  "+p.Label()+": add --proxy HOST, or copy the keys token and ca from "+r.credentialFile(p.Name)+" into its file")
			}
		}
		return strings.Join(lines, "\n")
	})
	if err == nil || r.DropProxies && ctx.Err() == nil {
		return ctx.Err()
	}
	return fmt.Errorf("%w, because these proxies still have their old credential:\n%w\nNothing was cut off. If a proxy is not yours, add --drop-proxies", ErrRefused, err)
}

func (r *rotation) revokeOldTokens(ctx context.Context) error {
	r.Progress("revoke the proxies' old tokens")
	return r.members[0].step(ctx, api.RotateRequest{Step: api.RotateRevokeTokens, Tokens: r.newTokens()})
}

func (r *rotation) uninstalledFiles() []string {
	files := []string{}
	for _, t := range r.tokens {
		if !slices.ContainsFunc(r.proxies, func(p *proxyFile) bool { return p.name == t.name }) {
			files = append(files, r.credentialFile(t.name))
		}
	}
	return files
}
