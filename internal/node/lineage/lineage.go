// Package lineage records which cluster this node's data comes from, so that the node neither
// bootstraps a second cluster nor starts on the wrong data.
package lineage

import (
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"path/filepath"
	"sync/atomic"

	"github.com/holdfast-db/holdfast/internal/cluster/change"
	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/infra/pki"
	"github.com/holdfast-db/holdfast/internal/sys/statefile"
)

// File is the lineage of the cluster state that this node has seen. It is stored
// because a learner has no Raft log.
type File struct {
	state string // the directory
	known atomic.Pointer[change.Lineage]
}

// fileFormat is the format of the files in this package.
const fileFormat = 1

// Record is the content of lineage.json.
type Record struct {
	Format  int            `json:"format"`
	Lineage change.Lineage `json:"lineage"`
}

// Load ignores a damaged file: the next read of the cluster state rewrites it.
func Load(state string) *File {
	f := &File{state: state}
	if s, _, _ := f.file().Load(); s.Lineage.Born != 0 {
		f.known.Store(&s.Lineage)
	}
	return f
}

// Get returns the zero value while the lineage is unknown.
func (f *File) Get() (l change.Lineage) {
	if p := f.known.Load(); p != nil {
		l = *p
	}
	return l
}

// Set changes the lineage in memory only.
func (f *File) Set(l change.Lineage) { f.known.Store(&l) }

func (f *File) file() *statefile.File[Record] {
	return &statefile.File[Record]{Path: filepath.Join(f.state, "lineage.json"), Format: fileFormat}
}

// Save writes the current lineage to disk.
func (f *File) Save() error { return f.file().Save(Record{fileFormat, f.Get()}) }

// BootstrapMarker is kept beside the certificate, where it outlives the loss of the data and
// state directories.
type BootstrapMarker struct {
	Format int    `json:"format"`
	CA     uint64 `json:"ca"` // a hash: the files of another `cluster init` may replace the certificate
	Origin string `json:"origin,omitempty"`
}

// markerFile checks no format, because a newer marker must still prevent a bootstrap.
func markerFile(c *config.Node) *statefile.File[BootstrapMarker] {
	return &statefile.File[BootstrapMarker]{Path: filepath.Join(c.Identity, "bootstrapped.json")}
}

// MarkBootstrapped records that this node has been in a running cluster with the CA certificate ca.
func MarkBootstrapped(c *config.Node, ca []byte) error {
	return markerFile(c).Save(BootstrapMarker{fileFormat, FounderID(ca, ""), OriginOf(c)})
}

// EarlierDatabase returns why a blank node must not bootstrap, or "". A new from_archive is
// the operator's decision to start over.
func EarlierDatabase(c *config.Node, ca []byte) string {
	m, found, err := markerFile(c).Load()
	if !found || err != nil {
		return ""
	}
	otherCA := m.CA != FounderID(ca, "")
	newOrigin := OriginOf(c) != "" && OriginOf(c) != m.Origin
	if otherCA || newOrigin {
		return ""
	}
	return fmt.Sprintf("%s has been a member of a running cluster, and its data and state directories are empty: mount them, start another member, "+
		"or restore with from_archive. To create an empty database instead, remove %s", c.Node, markerFile(c).Path)
}

// FounderID returns the Raft voter ID that a node has in a bootstrap. Every node computes the
// same ID, because all of them hold the CA certificate.
func FounderID(ca []byte, node string) uint64 {
	h := sha256.New()
	h.Write(ca)
	h.Write([]byte("\x00founder\x00" + node))
	return max(1, binary.BigEndian.Uint64(h.Sum(nil))>>1)
}

// ArchiveOwner returns the pki.ClusterID of this node's cluster.
func ArchiveOwner(c *config.Node) (string, error) {
	id, err := pki.LoadIdentity(c.Identity)
	if err != nil {
		return "", err
	}
	return pki.ClusterID(id.CAPEM)
}
