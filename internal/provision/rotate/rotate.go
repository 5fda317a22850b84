// Package rotate replaces a running cluster's CA and every credential under it, over ssh. It needs
// no old key. Every step is idempotent, so the same command continues after an interruption.
// It runs on workstations too, so it must not import Linux-only packages.
package rotate

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/infra/pki"
	"github.com/holdfast-db/holdfast/internal/infra/remote"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/provision/clusterdir"
)

// Options describe a rotation.
type Options struct {
	Dir     string // the new cluster directory
	Host    string // the ssh destination of any member
	Cluster string // needed if that host has several
	OldDir  string // the former cluster directory, if it is at hand; it stands in for the other options
	SSH     clusterdir.Given
	Proxies []ProxyHost
	// DropProxies goes on although a running proxy lacks its new credential. That proxy exits.
	DropProxies bool
	Timeout     time.Duration // for each wait
	Progress    func(text string)
}

// ErrRefused is wrapped by the errors of safety checks.
var ErrRefused = errors.New("rotation refused")

// Result describes a finished rotation.
type Result struct {
	Cluster string   `json:"cluster"`
	Members []string `json:"members"`
	// Proxies are those that run with their new credential.
	Proxies []string `json:"proxies"`
	// Uninstalled has the files of the credentials that no host of Options.Proxies has.
	Uninstalled []string `json:"proxy_files_to_install"`
	// Secrets are the keys of node.yaml whose secrets the old directory may hold. They have not changed.
	Secrets []string `json:"unchanged_secrets"`
	// Roles can log in with a password, which has not changed.
	Roles []string `json:"unchanged_passwords"`
}

type rotation struct {
	Options
	access  clusterdir.Access
	first   remote.Host // of any member
	members []*member
	ca      *pki.Authority
	record  record
	tokens  []token
	proxies []*proxyFile
	before  api.Status
}

// Run replaces the credentials. Both the old and the new ones work until the step that ends the old.
func Run(ctx context.Context, o Options) (Result, error) {
	r := &rotation{Options: o}
	for _, step := range []func(context.Context) error{
		// These change nothing on a host.
		r.readOldDirectory, r.findMembers, r.readProxyFiles, r.writeDirectory,
		// These add the new credentials, and end nothing.
		r.trustNewCA, r.addTokens, r.installProxyCredentials, r.awaitProxies, r.switchCertificates,
		// These end the old ones.
		r.checkSameMembers, r.distrustOldCA, r.revokeOldTokens, r.endOldSessions, r.dropOldCAFromProxies, r.checkSameMembers,
	} {
		if err := step(ctx); err != nil {
			return Result{}, err
		}
	}
	return r.finish(ctx)
}

func (r *rotation) trustNewCA(ctx context.Context) error {
	r.Progress("trust the new CA beside the old one")
	return remote.Each(r.members, func(_ int, m *member) error {
		return m.step(ctx, api.RotateRequest{Step: api.RotateTrust, CA: r.ca.CertPEM})
	})
}

func (r *rotation) switchCertificates(ctx context.Context) error {
	r.Progress("give each member a new key and certificate")
	return remote.Each(r.members, func(_ int, m *member) error {
		return m.step(ctx, api.RotateRequest{Step: api.RotateSwitch, Cert: m.next.CertPEM, Key: m.next.KeyPEM})
	})
}

// distrustOldCA takes one member at a time, because each closes the connections to its agent.
func (r *rotation) distrustOldCA(ctx context.Context) error {
	for _, m := range r.members {
		r.Progress(m.name() + ": refuse the old CA")
		if err := m.step(ctx, api.RotateRequest{Step: api.RotateDistrust, CA: r.ca.CertPEM}); err != nil {
			return err
		}
		if err := r.awaitRecovered(ctx); err != nil {
			return err
		}
	}
	return nil
}

// maxOldSessions is far more than the members and tools that can replicate from one server.
const maxOldSessions = 200

// endOldSessions ends one replication session at a time, so that another standby acknowledges commits meanwhile.
func (r *rotation) endOldSessions(ctx context.Context) error {
	r.Progress("reconnect the standbys with new credentials")
	for _, m := range r.members {
		for ended := 0; ; ended++ {
			if err := m.step(ctx, api.RotateRequest{Step: api.RotateEndSession}); err != nil {
				return err
			}
			if !m.reply.Ended {
				break
			}
			if ended == maxOldSessions {
				return fmt.Errorf("Postgres on %s still admits old replication credentials: look for a failed reload in its postgres.log", m.name()) //nolint:staticcheck // a name
			}
			if err := r.awaitRecovered(ctx); err != nil {
				return err
			}
		}
	}
	return nil
}

// checkSameMembers catches a member that joined meanwhile, which has a certificate from the old CA.
func (r *rotation) checkSameMembers(ctx context.Context) error {
	for _, m := range r.members {
		if err := m.step(ctx, api.RotateRequest{Step: api.RotateInspect}); err != nil {
			return err
		}
		for _, h := range m.reply.Members.Hosts {
			if !slices.ContainsFunc(r.members, func(known *member) bool { return known.reply.Member == h.Identity }) {
				return fmt.Errorf("%s at %s has joined during the rotation. If it is not yours, remove it with `holdfast cluster leave %[1]s`", h.Name, h.Address)
			}
		}
	}
	return nil
}

func (r *rotation) finish(ctx context.Context) (Result, error) {
	s, err := r.status(ctx)
	if err != nil {
		return Result{}, err
	}
	out := Result{Cluster: r.Cluster, Proxies: []string{}, Uninstalled: r.uninstalledFiles(), Secrets: r.unchangedSecrets()}
	for _, m := range r.members {
		out.Members = append(out.Members, m.name())
	}
	for _, p := range s.Proxies {
		if p.Connected && r.hasNewCredential(p) {
			out.Proxies = append(out.Proxies, p.Label())
		}
	}
	out.Roles, err = r.rolesWithPasswords(ctx)
	if err != nil {
		return Result{}, err
	}
	r.record.Done = time.Now().UTC()
	return out, r.saveRecord()
}
