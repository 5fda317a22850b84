package pki

import (
	"bytes"
	"crypto/rand"
	"crypto/sha256"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/sys/atomicfile"
)

// This file replaces a cluster's CA in three steps: Trust, Switch and Distrust. Every member takes
// one step before any takes the next. Each step can be repeated, and each file is valid on its own.

// firstCABlock is the PEM type under which ca.crt keeps the text that it had before the first
// rotation. That text only names the cluster. No TLS library trusts a block of this type.
const firstCABlock = "HOLDFAST FIRST CA"

// Generation tells a cluster's CAs apart. It ends the CA's name, and is empty for the first one.
type Generation string

const authoritySuffix = " register authority"

func generationOf(name pkix.Name) Generation {
	_, g, _ := strings.Cut(name.CommonName, authoritySuffix+" ")
	return Generation(g)
}

// Generation returns the CA's generation.
func (a *Authority) Generation() Generation { return generationOf(a.cert.Subject) }

// Generations returns the CAs that a ca.crt trusts.
func Generations(caPEM []byte) (all []Generation) {
	cas, _ := ParseCertificates(caPEM)
	for _, ca := range cas {
		all = append(all, generationOf(ca.Subject))
	}
	slices.Sort(all)
	return slices.Compact(all)
}

// NewSuccessor creates a CA for the cluster that has caPEM. It needs no old key.
func NewSuccessor(cluster string, caPEM []byte, now time.Time, valid time.Duration) (*Authority, error) {
	ca, err := NewCA(cluster+authoritySuffix+" "+strings.ToLower(rand.Text()[:8]), now.Add(-clockSkew), now.Add(valid))
	if err != nil {
		return nil, err
	}
	ca.CertPEM = append(ca.CertPEM, encodeFirstCA(caPEM)...)
	return &Authority{ca}, nil
}

func encodeFirstCA(caPEM []byte) []byte {
	return pem.EncodeToMemory(&pem.Block{Type: firstCABlock, Bytes: OriginalCA(caPEM)})
}

// decodeFirstCA returns nil for a CA that was never replaced.
func decodeFirstCA(caPEM []byte) []byte {
	for block, rest := pem.Decode(caPEM); block != nil; block, rest = pem.Decode(rest) {
		if block.Type == firstCABlock {
			return block.Bytes
		}
	}
	return nil
}

// ClusterID identifies a cluster by the public key of its first CA. A renewal or a rotation keeps
// it, and a restored copy has another.
func ClusterID(caPEM []byte) (string, error) {
	first, err := ParseCertificates(OriginalCA(caPEM))
	if err != nil {
		return "", fmt.Errorf("read CA certificate: %w", err)
	}
	return fmt.Sprintf("%.16x", sha256.Sum256(first[0].RawSubjectPublicKeyInfo)), nil
}

// SameCluster reports whether two ca.crt files are of one cluster.
func SameCluster(a, b []byte) bool {
	idA, errA := ClusterID(a)
	idB, errB := ClusterID(b)
	return errA == nil && errB == nil && idA == idB
}

// ErrOtherCluster means that a CA is not a successor of the one in use.
var ErrOtherCluster = errors.New("ca.crt belongs to another cluster")

// ErrOtherCA means that a host does not use the CA of a cluster's directory.
var ErrOtherCA = errors.New("the host has another CA or key. If `holdfast cert rotate` has replaced the CA, use the directory that it wrote")

// AlsoTrusting returns a ca.crt that trusts the CA of nextPEM besides those of caPEM.
func AlsoTrusting(caPEM, nextPEM []byte) ([]byte, error) { return mergeCAs(caPEM, nextPEM, true) }

// OnlyTrusting returns a ca.crt that trusts the CA of nextPEM in place of those of caPEM.
func OnlyTrusting(caPEM, nextPEM []byte) ([]byte, error) { return mergeCAs(caPEM, nextPEM, false) }

func mergeCAs(caPEM, nextPEM []byte, keepOld bool) (merged []byte, err error) {
	if !SameCluster(caPEM, nextPEM) {
		return nil, ErrOtherCluster
	}
	cas, err := ParseCertificates(nextPEM)
	if err != nil {
		return nil, err
	}
	if old, _ := ParseCertificates(caPEM); keepOld {
		cas = append(cas, slices.DeleteFunc(old, func(ca *x509.Certificate) bool { return slices.ContainsFunc(cas, ca.Equal) })...)
	}
	for _, ca := range cas {
		merged = append(merged, encodeCertificate(ca.Raw)...)
	}
	return append(merged, encodeFirstCA(caPEM)...), nil
}

// Generations returns the CA that has issued this member's certificate, and those that it trusts.
func (l *LiveIdentity) Generations() (issuer Generation, trusted []Generation) {
	p := l.current.Load()
	return generationOf(p.leaf.Issuer), p.trusted
}

// Trust makes this member accept the certificates of the next CA too.
func (l *LiveIdentity) Trust(nextPEM []byte) error { return l.changeCAs(nextPEM, AlsoTrusting) }

// Distrust makes it refuse all others. It fails unless Switch has succeeded.
func (l *LiveIdentity) Distrust(nextPEM []byte) error { return l.changeCAs(nextPEM, OnlyTrusting) }

func (l *LiveIdentity) changeCAs(nextPEM []byte, merge func(caPEM, nextPEM []byte) ([]byte, error)) (err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	id := l.current.Load().Identity
	if id.CAPEM, err = merge(id.CAPEM, nextPEM); err != nil {
		return err
	}
	next, err := l.successor(id)
	if err != nil {
		return err
	}
	if err := atomicfile.Write(filepath.Join(l.dir, CACertFile), id.CAPEM, 0o644); err != nil {
		return err
	}
	l.current.Store(next)
	return nil
}

// Switch makes this member present a new certificate with a new key. It fails unless Trust has succeeded.
// While the certificate is replaced, node.key holds both keys.
func (l *LiveIdentity) Switch(pair KeyPair) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	old := l.current.Load()
	next, err := l.successor(Identity{CAPEM: old.CAPEM, CertPEM: pair.CertPEM, KeyPEM: pair.KeyPEM})
	if err != nil {
		return err
	}
	stored, err := LoadIdentity(l.dir) // after a failed attempt, it may differ from old
	if err != nil {
		return err
	}
	keyPath := filepath.Join(l.dir, NodeKeyFile)
	if err := atomicfile.Write(keyPath, bytes.Join([][]byte{stored.KeyPEM, pair.KeyPEM}, []byte("\n")), 0o600); err != nil {
		return err
	}
	if err := atomicfile.Write(filepath.Join(l.dir, NodeCertFile), pair.CertPEM, 0o644); err != nil {
		return err
	}
	l.current.Store(next)
	return atomicfile.Write(keyPath, pair.KeyPEM, 0o600)
}
