package localfile

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/holdfast-db/holdfast/internal/sqlite/commitlog"
	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/errkind"
	"github.com/holdfast-db/holdfast/internal/sqlite/layout"
	"github.com/holdfast-db/holdfast/internal/sqlite/plan"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
)

// DirectoryCopy is the standby of a directory. After each update of the catalog, it brings every database to its entry.
type DirectoryCopy struct {
	*FileCopy // of the catalog
	*Directory
	members map[string]*FileCopy
	entries []dbfile.Entry
	read    replica.Position // of the catalog when entries were read

	restoring sync.Mutex // each restore needs space for a copy, so large ones take turns

	nextSearch time.Time
	strays     map[string]bool // databases that a program has created here, and that were reported

	others *fileFollower
}

// ErrRestore marks the failed restore of a directory's database.
var ErrRestore = errors.New("restore failed")

var errCatalogChanged = errors.New("the catalog was changed by another program")

func NewDirectoryCopy(d *Directory, markUnready func()) *DirectoryCopy {
	c := &DirectoryCopy{FileCopy: NewFileCopy(d.catalog, markUnready), Directory: d, members: map[string]*FileCopy{}}
	c.others = newFileFollower(d.newMirror(c.hasDatabase), d.catalog.owner)
	return c
}

func (c *DirectoryCopy) Advance(ctx context.Context, limit uint64) error {
	if err := c.FileCopy.CheckFile(ctx, false); err != nil || !c.Usable() {
		return cmp.Or(err, errCatalogChanged)
	}
	if err := c.FileCopy.Advance(ctx, limit); err != nil {
		return err
	}
	return c.follow(ctx)
}

func (c *DirectoryCopy) Restore(ctx context.Context, database string, p replica.Point) error {
	if err := c.FileCopy.Restore(ctx, database, p); err != nil {
		return err
	}
	return c.follow(ctx)
}

// each runs f on all databases at once.
func (c *DirectoryCopy) each(f func(e dbfile.Entry, m *FileCopy) error) error {
	return c.among(c.entries, f)
}

func (c *DirectoryCopy) among(entries []dbfile.Entry, f func(e dbfile.Entry, m *FileCopy) error) error {
	var all errgroup.Group
	all.SetLimit(parallelFiles)
	for _, e := range entries {
		if m := c.members[e.Name]; m != nil {
			all.Go(func() error { return f(e, m) })
		}
	}
	return all.Wait()
}

// readCatalog opens the databases that the catalog names, and deletes the copies of those that it has dropped.
func (c *DirectoryCopy) readCatalog(ctx context.Context) (err error) {
	if c.read == c.Dir.Position {
		return nil
	}
	before := c.entries
	if c.entries, err = dbfile.ReadCatalog(ctx, c.Path); err != nil {
		return err
	}
	names := slices.Collect(maps.Keys(c.members))
	if c.read == (replica.Position{}) || len(before) == 0 { // they may have been dropped while this process was down
		names = append(names, c.managed()...)
	}
	for _, name := range names {
		if dbfile.FindEntry(c.entries, name).Name == "" {
			if err := c.drop(ctx, name); err != nil {
				return err
			}
		}
	}
	for _, e := range c.entries {
		if _, err := c.member(e.Name); err != nil {
			return err
		}
	}
	if err := c.others.readJournal(ctx, c.Path); err != nil {
		return err
	}
	c.read = c.Dir.Position
	return nil
}

func (c *DirectoryCopy) member(name string) (*FileCopy, error) {
	if c.members[name] == nil {
		n, err := c.OpenMember(name, 0)
		if err != nil {
			return nil, err
		}
		c.members[name] = NewFileCopy(n, func() {})
	}
	return c.members[name], nil
}

// drop deletes the copy of a database that the primary no longer has. The bucket keeps it for the retention.
func (c *DirectoryCopy) drop(ctx context.Context, name string) error {
	m, err := c.member(name)
	if err != nil {
		return err
	}
	if err := m.CheckFile(ctx, false); err != nil { // keeps a copy if another program has changed it
		return err
	}
	m.Close()
	if err := m.CarryOut(ctx, plan.Request{Event: plan.Drop}); err != nil {
		return err
	}
	delete(c.members, name)
	return c.Forget(name, m.File)
}

// reached reports whether m has what its entry names. A member's state has the epoch in place of a database ID.
func reached(e dbfile.Entry, m *FileCopy) bool {
	return onStream(e, m) && m.Dir.Position.TXID >= e.TXID
}

// behind returns the entries that their databases have not reached. It reads only memory.
func (c *DirectoryCopy) behind() (entries []dbfile.Entry) {
	for _, e := range c.entries {
		if m := c.members[e.Name]; m != nil && !reached(e, m) {
			entries = append(entries, e)
		}
	}
	return entries
}

// OnTheirWay returns the large files that the primary has closed, and that have not arrived yet.
func (c *DirectoryCopy) OnTheirWay() []string { return c.others.onTheirWay() }

// Databases returns their number.
func (c *DirectoryCopy) Databases() int { return len(c.entries) }

func onStream(e dbfile.Entry, m *FileCopy) bool {
	return m.Usable() && m.Dir.Database == strconv.FormatUint(e.Epoch, 10) && m.Dir.Position.Epoch == e.Stream
}

func (c *DirectoryCopy) follow(ctx context.Context) error {
	if !c.Usable() {
		return errCatalogChanged
	}
	if err := c.readCatalog(ctx); err != nil {
		return err
	}
	if err := c.others.follow(ctx); err != nil { // first, so that no reader finds a row without its file
		return err
	}
	c.reportStrays()
	return c.among(c.behind(), func(e dbfile.Entry, m *FileCopy) error {
		if err := m.CheckFile(ctx, false); err != nil || reached(e, m) {
			return err
		}
		if err := c.enterStream(ctx, e, m); err != nil && !errors.Is(err, ErrGap) {
			return err
		}
		c.UseEpoch(m.File, e.Epoch)
		if onStream(e, m) {
			if err := m.Advance(ctx, e.TXID); reached(e, m) || err != nil && !errors.Is(err, ErrGap) {
				return err
			}
		}
		return c.restoreMember(ctx, e, m)
	})
}

// reportStrays tells of each database that a program has created here. The file stays, and is replicated after a promotion.
func (c *DirectoryCopy) reportStrays() {
	began := time.Now()
	if began.Before(c.nextSearch) {
		return
	}
	found := map[string]bool{}
	strangers := slices.DeleteFunc(candidates(c.walkAll), func(name string) bool { return c.members[name] != nil })
	for _, name := range layout.DatabasesAmong(c.root, strangers) {
		path := filepath.Join(c.root, name)
		if content, _ := dbfile.ReadContent(path); content != dbfile.Writable { // a copy of a standby has no commits of its own
			continue
		}
		found[name] = true
		if !c.strays[name] {
			c.Log.Warn("database is not replicated, because this host is a standby", "path", path)
			c.owner.ReportStray(path)
		}
	}
	took, share := time.Since(began), time.Duration(50)
	if took > slowSearch {
		share = 500
	}
	c.strays, c.nextSearch = found, time.Now().Add(max(2*time.Second, share*took))
}

// enterStream moves a database into the stream of its entry, if that continues its own.
func (c *DirectoryCopy) enterStream(ctx context.Context, e dbfile.Entry, m *FileCopy) error {
	if !m.Usable() || onStream(e, m) {
		return nil
	}
	epoch, _ := strconv.ParseUint(m.Dir.Database, 10, 64) // no route begins in epoch 0
	at := replica.Base{Position: replica.Position{Epoch: epoch, TXID: m.Dir.Position.TXID}, Stream: m.Dir.Position.Epoch}
	route, err := c.Replica.Route(ctx, at, replica.Base{Position: replica.Position{Epoch: e.Epoch}, Stream: e.Stream})
	if err != nil {
		return err
	}
	for _, next := range route {
		c.UseEpoch(m.File, at.Epoch)
		if err := m.Advance(ctx, next.TXID); err != nil || m.Dir.Position.TXID != next.TXID {
			return err
		}
		entered := m.Dir.State
		entered.Database, entered.Position.Epoch = fmt.Sprint(next.Epoch), next.Stream
		if err := m.Dir.Save(entered); err != nil {
			return err
		}
		m.Log.Info("continuing in the next epoch", "epoch", next.Epoch, "txid", next.TXID)
		at = next
	}
	return nil
}

func (c *DirectoryCopy) restoreMember(ctx context.Context, e dbfile.Entry, m *FileCopy) error {
	p, err := m.Replica.Near(ctx, positionOf(e), time.Time{})
	if err != nil {
		return err
	}
	c.markUnready()
	if p.Size() > c.Dir.Free()/int64(2*len(c.entries)) {
		c.restoring.Lock()
		defer c.restoring.Unlock()
	}
	if m.Dir.Role != replica.RoleStandby { // the file at its path, if any, never was a copy
		err = m.CarryOut(ctx, plan.Request{Event: plan.Follow, Complete: true})
	}
	if err == nil {
		err = m.Restore(ctx, fmt.Sprint(e.Epoch), p)
	}
	if err != nil {
		return errkind.With(fmt.Errorf("%s: %w", e.Name, err), ErrRestore)
	}
	return nil
}

func (c *DirectoryCopy) CheckFile(ctx context.Context, always bool) error {
	if err := c.FileCopy.CheckFile(ctx, always); err != nil {
		return err
	}
	return c.each(func(_ dbfile.Entry, m *FileCopy) error { return m.CheckFile(ctx, always) })
}

// whole fails unless every database is where the catalog says.
func (c *DirectoryCopy) whole() error {
	if !c.Usable() || c.read != c.Dir.Position {
		return errors.New("its catalog is not restored yet")
	}
	if !c.others.hasFiles() {
		return errors.New("the files beside its databases are not restored yet")
	}
	if behind := c.behind(); len(behind) > 0 {
		return fmt.Errorf("%s is not restored yet", c.members[behind[0].Name].Path)
	}
	return nil
}

func (c *DirectoryCopy) CanLead(ctx context.Context) error {
	var size int64
	err := c.whole()
	for _, m := range c.members {
		if info, statErr := os.Stat(m.Path); statErr == nil {
			size, err = size+info.Size(), cmp.Or(err, layout.MayWrite(m.Path))
		}
	}
	if err != nil {
		return err
	}
	return c.owner.makeRoom(ctx, size, "the first snapshots")
}

func (c *DirectoryCopy) CheckReaders() error {
	if err := c.whole(); err != nil {
		return err
	}
	return c.each(func(_ dbfile.Entry, m *FileCopy) error { return m.CheckReaders() })
}

func (c *DirectoryCopy) Hold() error {
	err := c.whole()
	if err == nil {
		err = c.FileCopy.Hold()
		if err == nil {
			err = c.each(func(_ dbfile.Entry, m *FileCopy) error { return m.Hold() })
		}
	}
	if err != nil {
		c.Release()
	}
	return err
}

func (c *DirectoryCopy) Release() {
	c.FileCopy.Release()
	for _, m := range c.members {
		m.Release()
	}
}

// Uploads describes the databases by their names.
func (c *DirectoryCopy) Uploads() (_ map[string]commitlog.Upload, err error) {
	if _, err := c.takeUpload(); err != nil { // no log has the catalog
		return nil, err
	}
	all := make(map[string]commitlog.Upload, len(c.members))
	for name, m := range c.members {
		if all[name], err = m.takeUpload(); err != nil {
			return nil, err
		}
	}
	return all, nil
}

// Bases gives the catalog none, because an epoch's first catalog must name that epoch's streams.
func (c *DirectoryCopy) Bases(replica.Position) map[string]*Base {
	bases := map[string]*Base{}
	for _, e := range c.entries {
		m := c.members[e.Name]
		if b := m.stampBase(replica.Base{Position: replica.Position{Epoch: e.Epoch, TXID: m.Dir.Position.TXID}, Stream: e.Stream}); b != nil {
			bases[e.Name] = b
		}
	}
	return bases
}

func (c *DirectoryCopy) Close() {
	c.FileCopy.Close()
	c.others.close()
	for _, m := range c.members {
		m.Close()
		m.Dir.Close()
	}
	clear(c.members)
	c.entries, c.read = nil, replica.Position{}
}
