package statedir

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/superfly/ltx"

	"github.com/holdfast-db/holdfast/internal/sqlite/layout"
	"github.com/holdfast-db/holdfast/internal/sqlite/ltxfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
)

// StagedFile is where Litestream keeps a transaction until it is uploaded and compacted.
func (d *Dir) StagedFile(epoch, txid uint64) string {
	return d.Path(replica.Dir(epoch) + "ltx/0/" + ltx.FormatFilename(ltx.TXID(txid), ltx.TXID(txid)))
}

// LastStaged returns the header of the last file that Litestream wrote locally, or the zero header.
func (d *Dir) LastStaged(epoch uint64) (h ltx.Header) {
	dir := d.Path(replica.Dir(epoch) + "ltx/0")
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

// CreateInspection returns an empty file for the copy of a snapshot. remove closes and deletes it.
func (d *Dir) CreateInspection(epoch uint64) (file *os.File, remove func(), err error) {
	file, err = os.CreateTemp(d.Path(replica.Dir(epoch)), inspectPrefix)
	return file, func() {
		_ = file.Close()
		_ = os.Remove(file.Name())
	}, err
}

// RemoveInspections deletes the copies of snapshots that a killed process left.
func (d *Dir) RemoveInspections(epoch uint64) {
	entries, _ := os.ReadDir(d.Path(replica.Dir(epoch)))
	for _, e := range entries {
		if strings.HasPrefix(e.Name(), inspectPrefix) {
			_ = os.Remove(d.Path(replica.Dir(epoch) + e.Name()))
		}
	}
}

// RemoveStaging deletes Litestream's local files.
func (d *Dir) RemoveStaging() {
	entries, _ := os.ReadDir(d.Handle.Name())
	for _, e := range entries {
		if strings.HasPrefix(e.Name(), "epoch-") {
			_ = os.RemoveAll(d.Path(e.Name()))
		}
	}
}

// Stage gives Litestream an increment as its last local file.
func (d *Dir) Stage(epoch, txid uint64, increment []byte) error {
	file := d.StagedFile(epoch, txid)
	if err := os.MkdirAll(filepath.Dir(file), 0o700); err != nil {
		return err
	}
	if err := os.WriteFile(file+".tmp", increment, 0o600); err != nil {
		return err
	}
	return os.Rename(file+".tmp", file)
}

// RemoveEpoch deletes Litestream's local files of one epoch, which then cannot resume.
func (d *Dir) RemoveEpoch(epoch uint64) error { return os.RemoveAll(d.Path(replica.Dir(epoch))) }

// LastEpoch returns the epoch for which Litestream last had local files here, or 0.
func (d *Dir) LastEpoch() (epoch uint64) {
	entries, _ := os.ReadDir(d.Handle.Name())
	for _, e := range entries {
		if n, err := strconv.ParseUint(strings.TrimPrefix(e.Name(), "epoch-"), 10, 64); err == nil {
			epoch = max(epoch, n)
		}
	}
	return epoch
}

// maxCarried is the size of the largest increment with which a new epoch continues an earlier one.
const maxCarried = 4 << 20

// CarryStaging moves Litestream's local files after txid from one epoch to the next, and returns the first.
// If there is none, it stages one that changes nothing. Litestream must not be running.
func (d *Dir) CarryStaging(from, to, txid uint64) (increment []byte, err error) {
	last := uint64(d.LastStaged(from).MaxTXID)
	source := d.StagedFile(from, min(last, txid+1))
	if size := layout.FileSize(source); last < txid || size == 0 || size > maxCarried {
		return nil, errors.New("the last local increment is missing or large")
	}
	if increment, err = os.ReadFile(source); err == nil && last == txid {
		increment, err = ltxfile.Repeat(bytes.NewReader(increment), txid)
	}
	if err != nil {
		return nil, err
	}
	if err := d.Stage(to, txid+1, increment); err != nil {
		return nil, err
	}
	for later := txid + 2; later <= last; later++ {
		if err := os.Rename(d.StagedFile(from, later), d.StagedFile(to, later)); err != nil {
			return nil, err
		}
	}
	return increment, d.RemoveEpoch(from)
}

// RemoveStaged deletes a local file of Litestream if it is larger than minSize. The bucket must have it, and it must not be the last.
func (d *Dir) RemoveStaged(epoch, txid uint64, minSize int64) {
	if file := d.StagedFile(epoch, txid); layout.FileSize(file) > minSize {
		_ = os.Remove(file) // otherwise Litestream does, after five minutes
	}
}

// Alias gives a database and its WAL a plain name: symbolic links in an open state directory. It holds while that stays open.
func Alias(dir *os.File, path string) (string, error) {
	alias := fmt.Sprint("/proc/self/fd/", dir.Fd(), "/alias")
	for _, suffix := range []string{"", "-wal"} {
		if target, _ := os.Readlink(alias + suffix); target == path+suffix { // the disk may be full
			continue
		}
		_ = os.Remove(alias + suffix)
		if err := os.Symlink(path+suffix, alias+suffix); err != nil {
			return "", err
		}
	}
	return alias, nil
}
