package localwal

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/sys/fileops"
)

// forksName is the file on tmpfs that holds the cluster's timeline history.
const forksName = "forks"

// SetChain records the cluster's timeline history from a linearizable read. No WAL is restored
// between a reboot and the first call.
func (wf *Files) SetChain(chain []cluster.Branch) error {
	if len(chain) == 0 {
		return nil
	}
	var b strings.Builder
	for _, x := range chain {
		fmt.Fprintf(&b, "%d %s\n", x.Timeline, wal.Text(x.Fork))
	}
	path := filepath.Join(wf.RunDir, forksName)
	if have, err := os.ReadFile(path); err == nil && string(have) == b.String() {
		return nil
	}
	return wf.WriteVolatile(path, []byte(b.String()))
}

// readForks reads what SetChain wrote.
func readForks(text string) ([]cluster.Branch, error) {
	var chain []cluster.Branch
	for line := range strings.Lines(text) {
		var t uint32
		var at string
		if _, err := fmt.Sscan(line, &t, &at); err != nil {
			return nil, fmt.Errorf("parse cluster timeline history: %q: %w", line, err)
		}
		l, err := ParseLSN(at)
		if err != nil {
			return nil, fmt.Errorf("parse cluster timeline history: %w", err)
		}
		chain = append(chain, cluster.Branch{Timeline: cluster.Timeline(t), Fork: l})
	}
	return chain, nil
}

// Chain returns the cluster's timeline history, or nil if it is not known yet.
func (wf *Files) Chain() ([]cluster.Branch, error) {
	text, err := os.ReadFile(filepath.Join(wf.RunDir, forksName))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil // see SetChain
	}
	if err != nil {
		return nil, err
	}
	return readForks(string(text))
}

// MayRestore refuses a WAL file that is not entirely on chain. Replaying it would make the
// standby diverge.
func MayRestore(chain []cluster.Branch, name string, size uint64) error {
	var t uint32
	if n, err := fmt.Sscanf(name, "%08X.history", &t); n == 1 && err == nil && wal.HistoryName(cluster.Timeline(t)) == name {
		for _, b := range chain {
			if b.Timeline == cluster.Timeline(t) {
				return nil
			}
		}
		return fmt.Errorf("timeline %d is not in the cluster's history", t)
	}
	s, ok := wal.ParseSegment(name, size)
	if !ok {
		return fmt.Errorf("%q is not a WAL segment or history file", name)
	}
	for n, b := range chain {
		if b.Timeline != s.Timeline {
			continue
		}
		if n+1 < len(chain) && s.End > wal.LSN(chain[n+1].Fork) {
			return fmt.Errorf("%s extends past %s, where the cluster left timeline %d", name, wal.Text(chain[n+1].Fork), b.Timeline)
		}
		return nil
	}
	return fmt.Errorf("timeline %d is not in the cluster's history", s.Timeline)
}

// matchesChain reports whether a saved file has the content that its name has in the cluster. A
// standby that was promoted by hand used a timeline number that the cluster may allocate later, and
// the last saved segment is incomplete. Postgres would replace its own, correct file with either.
func matchesChain(chain []cluster.Branch, path string, size uint64) bool {
	var note SavedNote
	text, err := os.ReadFile(filepath.Join(filepath.Dir(path), "note.json"))
	if err != nil || json.Unmarshal(text, &note) != nil {
		return false
	}
	end, err := ParseLSN(note.End)
	if err != nil {
		return false
	}
	pos, common, _ := cluster.Locate(chain, note.History, end)
	name := filepath.Base(path)
	return slices.ContainsFunc(chain[:common], func(b cluster.Branch) bool {
		if strings.HasSuffix(name, ".history") {
			return name == wal.HistoryName(b.Timeline)
		}
		s, ok := wal.ParseSegment(name, size)
		return ok && s.Timeline == b.Timeline && s.End <= wal.LSN(pos.LSN)
	})
}

// ErrNotRestored means that the file is unavailable or must not be replayed. Postgres
// continues without it.
var ErrNotRestored = errors.New("not restored")

// Restore implements restore_command. It copies a saved WAL file to target if the cluster's
// history contains it.
func Restore(runDir, stateDir, name, target string) error {
	text, err := os.ReadFile(filepath.Join(runDir, forksName))
	if err != nil {
		return fmt.Errorf("%w: the cluster's timeline history is not known yet", ErrNotRestored)
	}
	chain, err := readForks(string(text))
	if err != nil {
		return fmt.Errorf("%w: %w", ErrNotRestored, err)
	}
	dirs, err := os.ReadDir(filepath.Join(stateDir, "aside"))
	if errors.Is(err, fs.ErrNotExist) {
		return ErrNotRestored
	}
	if err != nil {
		return err
	}
	for _, dir := range slices.Backward(dirs) { // the latest first
		from := filepath.Join(stateDir, "aside", dir.Name(), name)
		st, err := os.Stat(from)
		if err != nil {
			continue
		}
		if err := MayRestore(chain, name, uint64(st.Size())); err != nil {
			return fmt.Errorf("%w: %w", ErrNotRestored, err)
		}
		if matchesChain(chain, from, uint64(st.Size())) {
			return fileops.Copy(from, target)
		}
	}
	return ErrNotRestored
}

// RestoreCommand returns restore_command. It is empty unless saved WAL is usable, because
// running it slows promotion. It is also empty if the Postgres user cannot read the state
// directory.
func (wf *Files) RestoreCommand() string {
	if wf.Exe == "" || wf.User.Switches || !wf.canRestore() {
		return ""
	}
	quote := func(s string) string {
		return "'" + strings.ReplaceAll(strings.ReplaceAll(s, "%", "%%"), "'", `'\''`) + "'"
	}
	return fmt.Sprintf(`%s wal-restore --run-dir %s --state-dir %s %%f "%%p"`, quote(wf.Exe), quote(wf.RunDir), quote(wf.StateDir))
}

// canRestore reports whether any saved segment may be restored.
func (wf *Files) canRestore() bool {
	text, err := os.ReadFile(filepath.Join(wf.RunDir, forksName))
	if err != nil {
		return false
	}
	chain, err := readForks(string(text))
	if err != nil {
		return false
	}
	kept, err := filepath.Glob(filepath.Join(wf.SavedDir(), "*", "????????????????????????"))
	if err != nil {
		return false
	}
	return slices.ContainsFunc(kept, func(path string) bool {
		st, err := os.Stat(path)
		return err == nil && MayRestore(chain, filepath.Base(path), uint64(st.Size())) == nil && matchesChain(chain, path, uint64(st.Size()))
	})
}

// ParseLSN reads the X/X form.
func ParseLSN(s string) (cluster.LSN, error) {
	l, err := wal.ParseLSN(s)
	return cluster.LSN(l), err
}
