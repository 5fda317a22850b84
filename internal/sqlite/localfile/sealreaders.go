package localfile

import (
	"encoding/json"
	"os"
	"slices"

	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/statedir"
)

const sealReadersVersion = 1

// sealReaders are the processes that had a file open for writing when it was unsealed, and so are probably read-only.
// They outlive a restart of holdfast but no reboot, so the record is not flushed.
type sealReaders struct {
	Version int             `json:"version"`
	Openers []dbfile.Opener `json:"openers"`
}

// updateSealReaders adds more, drops those that have closed the file, and returns the rest.
func (o *Owner) updateSealReaders(more []dbfile.Opener) []dbfile.Opener {
	o.readersMu.Lock()
	defer o.readersMu.Unlock()
	path := o.Dir.Path(statedir.SealReadersFile)
	var r sealReaders
	data, _ := os.ReadFile(path)
	if json.Unmarshal(data, &r) != nil || r.Version != sealReadersVersion {
		r = sealReaders{Version: sealReadersVersion}
	}
	r.Openers = slices.DeleteFunc(append(r.Openers, more...), func(p dbfile.Opener) bool { return !p.IsOpen() })
	if len(r.Openers) == 0 && len(data) > 0 {
		_ = os.Remove(path) // otherwise it names no open file
	} else if len(more) > 0 {
		data, _ = json.Marshal(r)
		_ = os.WriteFile(path, data, 0o600) // otherwise only the log names them
	}
	return r.Openers
}

// SealReader names a process whose connection is read-only, because it dates from before the file was unsealed. It is empty if there is none.
func (o *Owner) SealReader() string {
	all := o.updateSealReaders(nil)
	if len(all) == 0 {
		return ""
	}
	return all[0].String()
}

// ForgetSealReaders makes SealReader return nothing until the next file is unsealed.
func (o *Owner) ForgetSealReaders() {
	o.readersMu.Lock()
	defer o.readersMu.Unlock()
	_ = os.Remove(o.Dir.Path(statedir.SealReadersFile)) // there is usually none
}
