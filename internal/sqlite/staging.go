package sqlite

import (
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/superfly/ltx"

	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
)

// stagedFile is where Litestream keeps a transaction until it is uploaded and compacted.
func (d *stateDir) stagedFile(epoch, txid uint64) string {
	return d.path(replica.Dir(epoch) + "ltx/0/" + ltx.FormatFilename(ltx.TXID(txid), ltx.TXID(txid)))
}

// lastStaged returns the header of the last file that Litestream wrote locally, or the zero header.
func (d *stateDir) lastStaged(epoch uint64) (h ltx.Header) {
	dir := d.path(replica.Dir(epoch) + "ltx/0")
	entries, _ := os.ReadDir(dir)
	for _, e := range slices.Backward(entries) {
		if filepath.Ext(e.Name()) != ".ltx" {
			continue
		}
		if f, err := os.Open(filepath.Join(dir, e.Name())); err == nil {
			h, _, _ = ltx.DecodeHeader(f)
			_ = f.Close()
		}
		break
	}
	return h
}

// removeInspections deletes the copies of snapshots that a killed process left.
func (d *stateDir) removeInspections(epoch uint64) {
	entries, _ := os.ReadDir(d.path(replica.Dir(epoch)))
	for _, e := range entries {
		if strings.HasPrefix(e.Name(), inspectPrefix) {
			_ = os.Remove(d.path(replica.Dir(epoch) + e.Name()))
		}
	}
}

// removeStaging deletes Litestream's local files.
func (d *stateDir) removeStaging() {
	entries, _ := os.ReadDir(d.handle.Name())
	for _, e := range entries {
		if strings.HasPrefix(e.Name(), "epoch-") {
			_ = os.RemoveAll(d.path(e.Name()))
		}
	}
}

// stage gives Litestream an increment as its last local file.
func (d *stateDir) stage(epoch, txid uint64, increment []byte) error {
	file := d.stagedFile(epoch, txid)
	if err := os.MkdirAll(filepath.Dir(file), 0o700); err != nil {
		return err
	}
	if err := os.WriteFile(file+".tmp", increment, 0o600); err != nil {
		return err
	}
	return os.Rename(file+".tmp", file)
}

// removeEpoch deletes Litestream's local files of one epoch, which then cannot resume.
func (d *stateDir) removeEpoch(epoch uint64) error { return os.RemoveAll(d.path(replica.Dir(epoch))) }

// lastEpoch returns the epoch for which Litestream last had local files here, or 0.
func (d *stateDir) lastEpoch() (epoch uint64) {
	entries, _ := os.ReadDir(d.handle.Name())
	for _, e := range entries {
		if n, err := strconv.ParseUint(strings.TrimPrefix(e.Name(), "epoch-"), 10, 64); err == nil {
			epoch = max(epoch, n)
		}
	}
	return epoch
}
