package clusterdir

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path"
	"path/filepath"

	"github.com/holdfast-db/holdfast/internal/infra/pki"
)

// InstallRenewed copies a member's renewed certificates from dir over ssh, and has a running agent use them.
// It changes only a host that has the same keys.
func (a Access) InstallRenewed(ctx context.Context, dir, name, address, identityDir string) error {
	host, files := a.MemberHost(name, address), []string{pki.CACertFile, pki.NodeCertFile}
	for _, file := range files {
		renewed, err := os.ReadFile(filepath.Join(dir, name, file))
		if err != nil {
			return err
		}
		present, err := host.Run(ctx, "cat", "--", path.Join(identityDir, file))
		if err != nil {
			return err
		}
		if !sameKey([]byte(present), renewed) {
			return pki.ErrOtherCA
		}
	}
	for _, file := range files {
		if err := host.Upload(ctx, filepath.Join(dir, name, file), path.Join(identityDir, file), 0o644); err != nil {
			return err
		}
	}
	if _, err := host.Run(ctx, "holdfast", "config", "reload", "--config", path.Join(identityDir, "node.yaml")); err != nil {
		return fmt.Errorf("%w: %w", ErrNotReloaded, err)
	}
	return nil
}

// ErrNotReloaded means that the host has the renewed files, and that no agent has read them.
var ErrNotReloaded = errors.New("its host has the new files, so start its agent")

// sameKey reports whether each file has one certificate, and both have the same key.
func sameKey(a, b []byte) bool {
	first, errA := pki.ParseCertificates(a)
	second, errB := pki.ParseCertificates(b)
	return errA == nil && errB == nil && len(first) == 1 && len(second) == 1 && bytes.Equal(first[0].RawSubjectPublicKeyInfo, second[0].RawSubjectPublicKeyInfo)
}

// Remembers reports whether dir says how ssh reaches the hosts.
func Remembers(dir string) bool {
	_, err := os.Stat(filepath.Join(dir, AccessFile))
	return err == nil
}
