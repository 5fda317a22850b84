package rotate

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/infra/pki"
	"github.com/holdfast-db/holdfast/internal/provision/clusterdir"
	"github.com/holdfast-db/holdfast/internal/provision/clustergen"
	"github.com/holdfast-db/holdfast/internal/sys/atomicfile"
	"github.com/holdfast-db/holdfast/internal/sys/statefile"
)

const recordFormat = 1

// record marks a directory as that of a rotation. Without it, a directory's CA is never installed.
type record struct {
	Format int       `json:"format"`
	From   []string  `json:"from"` // the pki.Generation of each member's certificate when it began
	Done   time.Time `json:"done,omitzero"`
}

func recordFile(dir string) *statefile.File[record] {
	return &statefile.File[record]{Path: filepath.Join(dir, "rotation.json"), Format: recordFormat}
}

func (r *rotation) saveRecord() error { return recordFile(r.Dir).Save(r.record) }

// writeDirectory creates the new cluster directory, or continues with the one of an unfinished rotation.
func (r *rotation) writeDirectory(ctx context.Context) (err error) {
	if _, err := os.Stat(r.Dir); errors.Is(err, fs.ErrNotExist) {
		r.Progress("write a new CA to " + r.Dir)
		if err := r.createCA(); err != nil {
			return fmt.Errorf("create %s: %w", r.Dir, err)
		}
	}
	if err := r.loadCA(); err != nil {
		return err
	}
	for _, m := range r.members {
		if err := r.writeMember(ctx, m); err != nil {
			return fmt.Errorf("write the directory of %s: %w", m.name(), err)
		}
	}
	return r.remember()
}

// readOldDirectory takes the ssh options, a member and the proxies' hosts from it. It needs no key.
func (r *rotation) readOldDirectory(ctx context.Context) error {
	r.access = r.access.With(r.SSH)
	if r.OldDir != "" {
		old, err := clusterdir.Open(r.OldDir)
		if err != nil {
			return fmt.Errorf("%w: %w. If it is lost, use --host", ErrRefused, err)
		}
		old.Access = old.With(r.SSH)
		r.access, r.Cluster = old.Access, old.Cluster
		if r.Host == "" {
			m, err := old.Choose(ctx)
			if err != nil {
				return err
			}
			r.first = m.SSH
		}
	}
	if r.Host != "" {
		r.first = r.access.Host(r.Host)
	}
	for _, p := range r.Proxies {
		if p.File == "" { // deploy manages no other file
			r.access.AddProxy(clusterdir.Proxy{Target: p.Target})
		}
	}
	r.Proxies = slices.DeleteFunc(slices.Clone(r.Proxies), func(p ProxyHost) bool { return p.File == "" })
	for _, p := range r.access.Proxies {
		r.Proxies = append(r.Proxies, ProxyHost{Target: p.Target})
	}
	return nil
}

// remember gives the new directory what `cluster deploy` keeps there, except for passwords.
func (r *rotation) remember() error {
	access := r.access
	if r.OldDir == "" {
		return access.Save(r.Dir)
	}
	names := []string{"extensions.json"}
	if name, err := filepath.Rel(absolute(r.OldDir), absolute(access.SSHConfig)); access.SSHConfig != "" && err == nil && filepath.IsLocal(name) {
		names, access.SSHConfig = append(names, name), filepath.Join(r.Dir, name)
	}
	for _, name := range names {
		text, err := os.ReadFile(filepath.Join(r.OldDir, name))
		if errors.Is(err, fs.ErrNotExist) {
			continue
		} else if err != nil {
			return err
		}
		if err := os.MkdirAll(filepath.Dir(filepath.Join(r.Dir, name)), 0o700); err != nil {
			return err
		}
		if err := atomicfile.Write(filepath.Join(r.Dir, name), text, 0o600); err != nil {
			return err
		}
	}
	return access.Save(r.Dir)
}

func absolute(name string) string {
	name, _ = filepath.Abs(name) // it fails only without a working directory
	return name
}

// createCA makes the directory appear in one step.
func (r *rotation) createCA() error {
	ca, err := pki.NewSuccessor(r.Cluster, r.members[0].reply.CA, time.Now(), clustergen.CertificateLifetime)
	if err != nil {
		return err
	}
	began := record{Format: recordFormat}
	for _, m := range r.members {
		began.From = append(began.From, m.reply.Issuer)
	}
	return clustergen.CreateDir(r.Dir, func(tmp string) error {
		if err := ca.Save(tmp); err != nil {
			return err
		}
		return recordFile(tmp).Save(began)
	})
}

// loadCA refuses a directory whose key somebody may have had before.
func (r *rotation) loadCA() (err error) {
	var found bool
	switch r.record, found, err = recordFile(r.Dir).Load(); {
	case err != nil:
		return err
	case !found:
		return fmt.Errorf("%w: %s exists: name a new directory, which gets the new CA", ErrRefused, r.Dir)
	case !r.record.Done.IsZero():
		return fmt.Errorf("%w: the rotation to %s finished at %s. For another one, name a new directory", ErrRefused, r.Dir, r.record.Done.Local().Format(time.DateTime))
	}
	if r.ca, err = pki.LoadAuthority(r.Dir); err != nil {
		return err
	}
	for _, m := range r.members {
		expected := m.reply.Issuer == string(r.ca.Generation()) || slices.Contains(r.record.From, m.reply.Issuer)
		if !expected || !pki.SameCluster(m.reply.CA, r.ca.CertPEM) {
			return fmt.Errorf("%w: %s is of another cluster, or another rotation has begun since: name a new directory", ErrRefused, r.Dir)
		}
	}
	return nil
}

// writeMember gives a member a directory as `cluster init` would, from its host's node.yaml.
func (r *rotation) writeMember(ctx context.Context, m *member) (err error) {
	if err := r.copyNamedFiles(ctx, m); err != nil {
		return err
	}
	dir := filepath.Join(r.Dir, m.name())
	if m.next, err = pki.LoadIdentity(dir); err == nil && m.next.MemberID() == m.reply.Member.ID {
		return nil
	}
	if m.next, err = r.ca.IssueMember(m.name(), m.reply.Member.ID, time.Now(), clustergen.CertificateLifetime); err != nil {
		return err
	}
	return clustergen.InstallNode(dir, m.next, m.yaml)
}

// copyNamedFiles fetches what a host that joins later will need, such as the bucket's key.
func (r *rotation) copyNamedFiles(ctx context.Context, m *member) error {
	for _, f := range m.config.NamedFiles() {
		relative, inside := strings.CutPrefix(f.Path, path.Clean(m.config.Identity)+"/")
		local := filepath.Join(r.Dir, relative)
		ofOneHost := strings.HasPrefix(f.Key, "postgres.tls.") || strings.HasPrefix(f.Key, "from_archive.")
		if _, err := os.Stat(local); err == nil || !inside || ofOneHost {
			continue
		}
		text, err := m.ssh.Script(ctx, `[ ! -f "$1" ] || cat "$1"`, f.Path)
		if err != nil {
			return err
		}
		if text == "" {
			continue
		}
		if err := os.MkdirAll(filepath.Dir(local), 0o700); err != nil {
			return err
		}
		if err := atomicfile.Write(local, []byte(text), f.Mode); err != nil {
			return err
		}
	}
	return nil
}

// unchangedSecrets returns the keys of node.yaml whose secrets a cluster directory holds.
func (r *rotation) unchangedSecrets() []string {
	keys := []string{}
	for _, m := range r.members {
		for _, f := range m.config.NamedFiles() {
			if f.Mode == 0o600 {
				keys = append(keys, f.Key)
			}
		}
		if m.config.Notify.Webhook != "" || m.config.Notify.Ping != "" {
			keys = append(keys, "notify")
		}
	}
	slices.Sort(keys)
	return slices.Compact(keys)
}
