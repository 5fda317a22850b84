// Package certrenew renews a cluster's certificates from the machine that has the CA key. No
// key changes or travels, so a renewal can stop at any point and be repeated.
// It runs on workstations too, so it must not import Linux-only packages.
package certrenew

import (
	"cmp"
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/infra/pki"
	"github.com/holdfast-db/holdfast/internal/node/membership"
	"github.com/holdfast-db/holdfast/internal/node/transport"
	"github.com/holdfast-db/holdfast/internal/sys/atomicfile"
)

// Options describes a renewal.
type Options struct {
	Dir      string // the output of `cluster init`
	NotAfter time.Time
	Offline  bool // only write the files
}

// Result is the outcome for one member.
type Result struct {
	Node, Address string
	IdentityDir   string // on its host
	Written       bool   // the renewed files are in Dir/Node
	Installed     bool   // its agent uses them
	Err           error
}

// member is a member as the directory and its agent describe it.
type member struct {
	cluster.Host
	identityDir string
	stored      *x509.Certificate // nil if the directory has none
	answer
}

// Run renews the CA and every member. It returns an error only if no member was changed.
func Run(ctx context.Context, o Options) ([]Result, error) {
	ca, err := pki.LoadAuthority(o.Dir)
	if err != nil {
		return nil, fmt.Errorf("%w: give the directory that `holdfast cluster init` wrote", err)
	}
	members, err := storedMembers(o.Dir)
	if err != nil {
		return nil, err
	}
	if ca, err = ca.Extend(o.NotAfter); err != nil {
		return nil, err
	}
	c, err := newClient(ca)
	if err != nil {
		return nil, err
	}
	if err := atomicfile.Write(filepath.Join(o.Dir, pki.CACertFile), ca.CertPEM, 0o644); err != nil {
		return nil, err
	}
	if !o.Offline {
		c.query(ctx, members)
		members = currentMembers(members)
		c.query(ctx, members)
	}
	var results []Result
	for _, m := range members {
		renewal, err := m.renew(ca, o)
		r := Result{Node: string(m.Name), Address: m.Address, IdentityDir: m.identityDir, Written: err == nil, Err: cmp.Or(err, m.err)}
		if r.Err == nil && !o.Offline {
			r.Err = c.install(ctx, m.Address, renewal)
			r.Installed = r.Err == nil
		}
		results = append(results, r)
	}
	return results, nil
}

// storedMembers returns the nodes that have a directory, then those that they only list.
func storedMembers(dir string) (members []member, err error) {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, err
	}
	var listed []member
	for _, e := range entries {
		path := filepath.Join(dir, e.Name(), "node.yaml")
		if _, err := os.Stat(path); errors.Is(err, fs.ErrNotExist) || !e.IsDir() || config.CheckMemberName(e.Name()) != nil {
			continue
		}
		text, err := config.ReadFile(path)
		if err != nil {
			return nil, err
		}
		c, err := config.ParseNode(path, text)
		if err != nil {
			return nil, err
		}
		for _, entry := range c.Members {
			m := member{Host: membership.HostOf(entry, ""), identityDir: c.Identity}
			text, _ := os.ReadFile(filepath.Join(dir, entry.Name, pki.NodeCertFile)) // its agent has it too
			if certs, err := pki.ParseCertificates(text); err == nil && certs[0].Subject.CommonName == entry.Name {
				m.stored, m.Identity = certs[0], transport.IdentityOf(certs[0])
			}
			if entry.Name == e.Name() {
				members = append(members, m)
			} else {
				listed = append(listed, m)
			}
		}
	}
	for _, m := range listed {
		if !slices.ContainsFunc(members, func(o member) bool { return o.Name == m.Name }) {
			members = append(members, m)
		}
	}
	if len(members) == 0 {
		return nil, fmt.Errorf("%s lists no members: copy a host's node.yaml to %s", dir, filepath.Join(dir, "NODE", "node.yaml"))
	}
	return members, nil
}

// query asks the agents that have not been asked yet.
func (c client) query(ctx context.Context, members []member) {
	var wg sync.WaitGroup
	for i := range members {
		if m := &members[i]; m.cert == nil && m.err == nil {
			wg.Go(func() {
				m.answer = c.call(ctx, http.MethodGet, m.Address, nil)
				if m.cert != nil && transport.IdentityOf(m.cert) != m.Identity {
					m.cert, m.err = nil, fmt.Errorf("another member (%s) answers at %s", m.cert.Subject, m.Address)
				}
			})
		}
	}
	wg.Wait()
}

// currentMembers replaces the stored list with the newest one that an agent reported.
func currentMembers(stored []member) (members []member) {
	var newest cluster.Membership
	for _, m := range stored {
		if len(newest.Hosts) == 0 || m.members.After(newest) {
			newest = m.members
		}
	}
	if len(newest.Hosts) == 0 {
		return stored
	}
	for _, h := range newest.Hosts {
		m := member{identityDir: stored[0].identityDir}
		if i := slices.IndexFunc(stored, func(s member) bool { return s.Name == h.Name }); i >= 0 {
			m = stored[i]
		}
		if m.Address != h.Address || m.Identity != h.Identity {
			m.answer = answer{}
		}
		m.Host = h
		members = append(members, m)
	}
	return members
}

// renew signs the member's new certificate and writes it to the member's directory.
func (m member) renew(ca *pki.Authority, o Options) (r pki.Renewal, err error) {
	if err := config.CheckMemberName(string(m.Name)); err != nil {
		return r, err
	}
	dir := filepath.Join(o.Dir, string(m.Name))
	old := cmp.Or(m.cert, m.stored)
	if old == nil {
		return r, fmt.Errorf("its certificate is unknown: copy node.crt from its host into %s", dir)
	}
	if m.stored != nil && (transport.IdentityOf(m.stored) != m.Identity || !slices.Equal(old.RawSubjectPublicKeyInfo, m.stored.RawSubjectPublicKeyInfo)) {
		return r, fmt.Errorf("%s holds another key or member of this name: move it away", dir)
	}
	r.CAPEM = ca.CertPEM
	if r.CertPEM, err = ca.Renew(old, o.NotAfter); err != nil {
		return r, err
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return r, err
	}
	return r, r.Save(dir)
}
