package filetree

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/holdfast-db/holdfast/internal/sqlite/layout"
	"github.com/holdfast-db/holdfast/internal/sys/fileops"
)

// Mirror brings a directory to the current versions of a journal. It replaces or deletes only what equals
// a version in that journal. Anything else that is in the way moves to layout.KeptDir. It is not safe for concurrent use.
type Mirror struct {
	Root     string
	Objects  Objects
	Exclude  Exclusions
	Log      *slog.Logger
	Journal  Journal
	IsMember func(name string) bool // such a path is left alone
	// Report is told where the host has a file of its own; optional.
	Report func(path string)

	// Spares reports whether a path is to stay as it is for now; optional.
	Spares func(v *Version) bool

	mayPlace func(v *Version) bool // is asked at the last moment; optional
	root     *os.Root
	keptIn   string
	sources  map[string]source   // of this pass
	opened   map[string]*os.File // their files

	creating, crossing sync.Mutex // a directory, and a file in another volume

	mu          sync.Mutex
	downloads   map[string]*download // by their first objects
	downloading chan struct{}        // has an element for each download that runs
	missing     map[string]bool      // the bucket lacks their contents
	own         map[string]bool      // the files that only this host has, and whether that was reported
}

// Missing returns the files whose contents the bucket lacks.
func (m *Mirror) Missing() []string { return slices.Sorted(maps.Keys(m.missing)) }

// within runs one pass over some paths. It keeps their large files open, so that a deletion does not take a renamed file away.
func (m *Mirror) within(names []string, pass func() error) (err error) {
	if m.root, err = os.OpenRoot(m.Root); err != nil {
		return err
	}
	defer func() { _ = m.root.Close() }()
	if m.missing == nil {
		m.missing = map[string]bool{}
	}
	m.keptIn = path.Join(layout.KeptDir, time.Now().UTC().Format("20060102T150405.000"))
	if err := m.root.RemoveAll(layout.IncomingDir); err != nil {
		return err
	}
	if err := m.root.MkdirAll(layout.IncomingDir, 0o700); err != nil {
		return err
	}
	defer func() { _ = m.root.Remove(layout.IncomingDir) }() // otherwise the next pass does
	m.sources, m.opened = m.earlierParts(names), map[string]*os.File{}
	for _, s := range m.sources {
		if m.opened[s.name] != nil || len(m.opened) >= maxPinned || m.IsMember(s.name) {
			continue
		}
		if f, err := m.root.Open(s.name); err == nil {
			m.opened[s.name] = f
		}
	}
	defer func() {
		for _, f := range m.opened {
			_ = f.Close()
		}
	}()
	return pass()
}

// Apply brings some paths to their current versions.
func (m *Mirror) Apply(ctx context.Context, names []string) error {
	all := slices.Compact(slices.Sorted(slices.Values(names)))
	names = slices.DeleteFunc(slices.Clone(all), func(name string) bool {
		v := m.Journal.current(name)
		return v == nil || m.Spares != nil && m.Spares(v)
	})
	if len(names) == 0 {
		return nil
	}
	return m.within(all, func() error {
		for _, name := range slices.Backward(names) {
			if v := m.Journal.current(name); v.Kind == Deleted {
				if err := m.remove(name); err != nil {
					return fmt.Errorf("delete %s: %w", name, err)
				}
			}
		}
		all, running := errgroup.WithContext(ctx)
		all.SetLimit(parallel)
		for _, name := range names {
			if v := m.Journal.current(name); v.exists() && running.Err() == nil {
				all.Go(func() error { return m.fetch(running, v) })
			}
		}
		return cmp.Or(all.Wait(), ctx.Err())
	})
}

// Reconcile applies every version that the directory differs from, and reports the files that only this host has.
// It returns how long the comparison took.
func (m *Mirror) Reconcile(ctx context.Context) (took time.Duration, err error) {
	began := time.Now()
	root, err := os.OpenRoot(m.Root)
	if err != nil {
		return 0, err
	}
	defer func() { _ = root.Close() }()
	var stale, own []string
	found := make(map[string]bool, len(m.Journal))
	err = filepath.WalkDir(m.Root, func(full string, e fs.DirEntry, err error) error {
		name, _ := filepath.Rel(m.Root, full) // it is below the root
		v := m.Journal.current(name)
		if err != nil || name == "." {
			return ctx.Err() // Apply reports what it cannot reach
		}
		if !v.exists() && (m.Exclude.covers(name) || v != nil && v.Kind == Excluded) {
			return skip(e)
		}
		local, _, err := look(root, name)
		found[name] = err == nil && v.looksLike(local) && !m.isAmbiguous(local)
		if !found[name] && v != nil {
			stale = append(stale, name)
		} else if v == nil && e.Type().IsRegular() && (m.Spares == nil || !m.Spares(&Version{Name: name})) {
			own = append(own, name)
		}
		return nil
	})
	if err != nil {
		return 0, err
	}
	for name := range m.Journal {
		if !found[name] && m.Journal.current(name).exists() {
			stale = append(stale, name)
		}
	}
	took = time.Since(began)
	m.reportOwn(own)
	return took, m.Apply(ctx, stale)
}

func skip(e fs.DirEntry) error {
	if e.IsDir() {
		return fs.SkipDir
	}
	return nil
}

// IsUnsure reports whether the next Reconcile may report a file.
func (m *Mirror) IsUnsure() bool { return slices.Contains(slices.Collect(maps.Values(m.own)), false) }

// reportOwn waits for a second sighting, and for as long as such files turn up in the journal, because a new primary may still
// be uploading them. It leaves databases to their owner.
func (m *Mirror) reportOwn(names []string) {
	const mostLogged = 1000
	var news []string
	own, arriving := map[string]bool{}, false
	for name := range m.own {
		arriving = arriving || m.Journal.current(name) != nil
	}
	for _, name := range names {
		database := layout.DatabaseOf(name)
		path := filepath.Join(m.Root, name)
		isLeftByReader := database != name && (strings.HasSuffix(name, "-shm") || layout.FileSize(path) == 0)
		if isLeftByReader || m.IsMember(database) || layout.MayBeMember(database) && layout.IsDatabase(filepath.Join(m.Root, database)) {
			continue
		}
		reported, sighted := m.own[name]
		own[name] = reported || sighted && !arriving
		if own[name] && !reported {
			news = append(news, name)
		}
	}
	m.own = own
	for _, name := range news[:min(len(news), mostLogged)] {
		m.Log.Warn("file is only on this host; copy it to the primary if the application needs it", "path", filepath.Join(m.Root, name), "files", len(news))
	}
	if len(news) > 0 && m.Report != nil {
		m.Report(filepath.Join(m.Root, news[0]))
	}
}

// isAmbiguous reports whether versions with different contents look like local, as after two writes in one tick of the clock.
func (m *Mirror) isAmbiguous(local *Version) bool {
	all := m.Journal[local.Name]
	first := slices.IndexFunc(all, local.looksLike)
	return first >= 0 && slices.ContainsFunc(all[first+1:], func(v *Version) bool { return v.looksLike(local) && !v.sameParts(all[first]) })
}

// identify returns the version that a local file or link equals, or nil if it is the host's own.
func (m *Mirror) identify(local *Version) *Version {
	all := m.Journal[local.Name]
	if i := slices.IndexFunc(all, local.looksLike); i >= 0 && !m.isAmbiguous(local) {
		return all[i]
	}
	var file *os.File
	if local.isRegular() {
		if file, _ = m.root.Open(local.Name); file == nil { // it is kept
			return nil
		}
		defer func() { _ = file.Close() }()
	}
	for _, v := range slices.Backward(all) {
		if local.isRegular() && v.Size == local.Size && v.isPrefixOf(file, false) || !local.isRegular() && v.looksLike(local) {
			return v
		}
	}
	return nil
}

// isOutdated reports whether a local file is older than the current version of its path, or has the contents of an earlier one.
func (m *Mirror) isOutdated(name string) bool {
	local, _, err := look(m.root, name)
	current := m.Journal.current(name)
	if err != nil || !local.isRegular() || current == nil || current.Kind == Excluded || current.looksLike(local) {
		return false
	}
	return current.isRegular() && local.ModTime < current.ModTime || m.identify(local) != nil
}

// remove leaves a directory that still has files.
func (m *Mirror) remove(name string) error {
	local, _, err := look(m.root, name)
	if err != nil || !local.exists() || m.IsMember(name) || !isBelowDirectories(m.Root, name) {
		return err
	}
	delete(m.missing, name)
	if local.Kind == Directory {
		_ = m.root.Remove(name)
		return nil
	}
	if m.identify(local) == nil {
		return m.clear(local)
	}
	return m.root.Remove(name)
}

// fetch leaves a file as it is if the bucket lacks its contents, because that must not prevent a failover.
func (m *Mirror) fetch(ctx context.Context, v *Version) error {
	err := m.place(v, func(to *os.File, has int) error { return m.download(ctx, v.Parts, to, has) })
	m.mu.Lock()
	defer m.mu.Unlock()
	switch {
	case isLost(err):
		if !m.missing[v.Name] {
			m.Log.Error("the bucket lacks a file", "file", v.Name, "error", err)
		}
		m.missing[v.Name] = true
	case err != nil:
		return fmt.Errorf("restore %s: %w", v.Name, err)
	default:
		delete(m.missing, v.Name)
	}
	return nil
}

// download continues a file that has some parts already. It takes from local files what those have.
func (m *Mirror) download(ctx context.Context, parts []Part, to *os.File, has int) error {
	if err := to.Truncate(sizeOf(parts[:has])); err != nil {
		return err
	}
	for _, p := range parts[has:] {
		var err error
		if s := m.sources[p.Object]; m.opened[s.name] != nil && p.isAt(m.opened[s.name], s.offset) {
			_, err = io.Copy(to, io.NewSectionReader(m.opened[s.name], s.offset, p.Size))
		} else {
			err = m.Objects.get(ctx, p, to)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// place puts v at its path in one step. fill writes the contents of a file, given how many of its parts that has already.
func (m *Mirror) place(v *Version, fill func(to *os.File, has int) error) error {
	if m.IsMember(layout.DatabaseOf(v.Name)) {
		return nil
	}
	if v.Kind == Directory {
		if err := m.makeDirectory(v.Name); err != nil {
			return err
		}
		_ = m.root.Chmod(v.Name, v.Mode|0o700) // another user may own it
		return nil
	}
	if err := m.makeDirectory(parentOf(v.Name)); err != nil {
		return err
	}
	local, _, err := look(m.root, v.Name)
	if err != nil {
		return err
	}
	var old *Version
	if local.exists() && local.Kind != Directory {
		old = m.identify(local)
	}
	if old.isRegular() && v.isRegular() && len(v.Parts) > 0 && old.sameParts(v) {
		return m.setAttributes(v.Name, v)
	}
	incoming := path.Join(layout.IncomingDir, rand.Text())
	defer func() { _ = m.root.Remove(incoming) }() // it is usually gone
	has := m.takeDownload(v, incoming)
	if err := m.create(incoming, v, func(to *os.File) error { return fill(to, has) }); err != nil {
		return err
	}
	if m.mayPlace != nil && !m.mayPlace(v) {
		return nil
	}
	if local.exists() && old == nil {
		if err := m.clear(local); err != nil {
			return err
		}
	}
	if err := m.markIfDatabase(incoming, v); err != nil {
		return err
	}
	return m.move(incoming, v.Name)
}

// markIfDatabase keeps the owner of the databases from taking a backup or an upload for one of its own.
func (m *Mirror) markIfDatabase(incoming string, v *Version) error {
	if !v.isRegular() || !layout.MayBeMember(v.Name) || !layout.IsDatabase(filepath.Join(m.Root, incoming)) {
		return nil
	}
	return MarkPlain(m.Root, v.Name, true)
}

// MarkPlain records whether a SQLite file is replicated as a plain file. layout.IsPlain reads that.
func MarkPlain(root, name string, plain bool) error {
	marker := layout.PlainMarker(root, name)
	if !plain {
		if err := os.Remove(marker); !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		return nil
	}
	if err := os.Mkdir(filepath.Dir(marker), 0o700); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	return os.WriteFile(marker, nil, 0o600)
}

func (m *Mirror) create(name string, v *Version, fill func(*os.File) error) error {
	if v.Kind == Link {
		return m.root.Symlink(string(v.Target), name)
	}
	f, err := m.root.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_APPEND|syscall.O_NOFOLLOW, 0o600)
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }()
	if err := fill(f); err != nil {
		return err
	}
	if err := m.setAttributes(name, v); err != nil {
		return err
	}
	m.giveToOwner(name)
	return f.Sync()
}

func (m *Mirror) setAttributes(name string, v *Version) error {
	if err := m.root.Chmod(name, v.Mode); err != nil {
		return err
	}
	return m.root.Chtimes(name, time.Time{}, time.Unix(0, v.ModTime))
}

// giveToOwner gives what root creates to the owner of the directory, as is done for a database.
func (m *Mirror) giveToOwner(name string) {
	if os.Geteuid() != 0 {
		return
	}
	if info, err := m.root.Stat("."); err == nil {
		owner := info.Sys().(*syscall.Stat_t)
		_ = m.root.Lchown(name, int(owner.Uid), int(owner.Gid)) // root in a container or on NFS may lack the right
	}
}

// move also crosses into a volume that is mounted inside the directory.
func (m *Mirror) move(from, to string) error {
	err := m.root.Rename(from, to)
	if !errors.Is(err, syscall.EXDEV) {
		return err
	}
	v, _, err := look(m.root, from)
	if err != nil {
		return err
	}
	beside := path.Join(parentOf(to), layout.HiddenDir)
	m.crossing.Lock()
	defer m.crossing.Unlock()
	_ = m.root.Remove(beside) // of an attempt that was interrupted
	err = m.create(beside, v, func(copied *os.File) error {
		source, err := m.root.Open(from)
		if err != nil {
			return err
		}
		defer func() { _ = source.Close() }()
		_, err = io.Copy(copied, source)
		return err
	})
	if err != nil {
		return err
	}
	if err := m.root.Rename(beside, to); err != nil {
		return err
	}
	return m.root.Remove(from)
}

// makeDirectory creates a directory and those above it. It follows no link.
func (m *Mirror) makeDirectory(name string) error {
	if name == "" {
		return nil
	}
	if err := m.makeDirectory(parentOf(name)); err != nil {
		return err
	}
	if info, err := os.Lstat(filepath.Join(m.Root, name)); err == nil && info.IsDir() {
		return nil
	}
	m.creating.Lock()
	defer m.creating.Unlock()
	local, _, err := look(m.root, name)
	switch {
	case err != nil || local.Kind == Directory:
		return err
	case m.IsMember(name):
		return fmt.Errorf("%w: %s is a database", ErrDamaged, name)
	case !local.exists():
	case m.identify(local) != nil:
		err = m.root.Remove(name)
	default:
		err = m.clear(local)
	}
	if err != nil {
		return err
	}
	defer m.giveToOwner(name)
	return m.root.Mkdir(name, 0o777)
}

// clear moves what is the host's own out of the way.
func (m *Mirror) clear(local *Version) error {
	if local.Kind == Directory && m.root.Remove(local.Name) == nil {
		return nil
	}
	kept := path.Join(m.keptIn, local.Name)
	if err := m.root.MkdirAll(path.Dir(kept), 0o700); err != nil {
		return err
	}
	for fileops.MayExist(filepath.Join(m.Root, kept)) {
		kept += "~"
	}
	if err := m.move(local.Name, kept); err != nil {
		return err
	}
	m.reportKept(local.Name, kept)
	return nil
}

func (m *Mirror) reportKept(name, kept string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.Log.Warn("this host's file differs from the replicated one, and is kept", "file", name, "path", filepath.Join(m.Root, kept))
	if m.Report != nil {
		m.Report(filepath.Join(m.Root, kept))
	}
}
