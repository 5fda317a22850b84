package sqlite

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
)

// directoryCopy is the standby of a directory. After each update of the catalog, it brings every database to its entry.
type directoryCopy struct {
	*fileCopy // of the catalog
	*directory
	standby *standby
	members map[string]*fileCopy
	entries []dbfile.Entry
	read    replica.Position // of the catalog when entries were read

	restoring sync.Mutex // each restore needs space for a copy, so large ones take turns
}

func (c *directoryCopy) advance(ctx context.Context, limit uint64) error {
	if err := c.fileCopy.advance(ctx, limit); err != nil {
		return err
	}
	return c.follow(ctx)
}

func (c *directoryCopy) restore(ctx context.Context, database string, p replica.Point) error {
	if err := c.fileCopy.restore(ctx, database, p); err != nil {
		return err
	}
	return c.follow(ctx)
}

// each runs f on all databases at once.
func (c *directoryCopy) each(f func(e dbfile.Entry, m *fileCopy) error) error {
	var all errgroup.Group
	all.SetLimit(parallelReads)
	for _, e := range c.entries {
		if m := c.members[e.Name]; m != nil {
			all.Go(func() error { return f(e, m) })
		}
	}
	return all.Wait()
}

// readCatalog opens the databases that the catalog names, and deletes the copies of those that it has dropped.
func (c *directoryCopy) readCatalog(ctx context.Context) (err error) {
	if c.read == c.dir.Position {
		return nil
	}
	before := c.entries
	if c.entries, err = dbfile.ReadCatalog(ctx, c.Path); err != nil {
		return err
	}
	names := slices.Collect(maps.Keys(c.members))
	if c.read == (replica.Position{}) || len(before) == 0 { // they may have been dropped while this process was down
		names = append(names, slices.DeleteFunc(c.databases(), func(name string) bool { return !exists(c.memberState(name) + stateSuffix) })...)
	}
	for _, name := range names {
		if !slices.ContainsFunc(c.entries, func(e dbfile.Entry) bool { return e.Name == name }) {
			if err := c.drop(name); err != nil {
				return err
			}
		}
	}
	for _, e := range c.entries {
		if _, err := c.member(e.Name); err != nil {
			return err
		}
	}
	c.read = c.dir.Position
	return nil
}

func (c *directoryCopy) member(name string) (*fileCopy, error) {
	if c.members[name] == nil {
		n, err := c.openMember(name, 0)
		if err != nil {
			return nil, err
		}
		c.members[name] = newFileCopy(n, func() {})
	}
	return c.members[name], nil
}

// drop deletes the copy of a database that the primary no longer has. The bucket keeps it for the retention.
func (c *directoryCopy) drop(name string) error {
	m, err := c.member(name)
	if err == nil {
		err = m.checkFile(false) // sets it aside if another program has written to it
	}
	if err != nil {
		return err
	}
	if m.close(); m.dir.Role == roleStandby && exists(m.Path) {
		m.Log.Info("database was deleted on the primary")
		err = m.discard()
	}
	m.dir.close()
	delete(c.members, name)
	return errors.Join(err, os.RemoveAll(c.memberState(name)+stateSuffix))
}

// reached reports whether m has what its entry names. A member's state has the epoch in place of a database ID.
func reached(e dbfile.Entry, m *fileCopy) bool {
	return onStream(e, m) && m.dir.Position.TXID >= e.TXID
}

func onStream(e dbfile.Entry, m *fileCopy) bool {
	return m.usable() && m.dir.Database == fmt.Sprint(e.Epoch) && m.dir.Position.Epoch == e.Stream
}

func (c *directoryCopy) follow(ctx context.Context) error {
	if !c.usable() {
		return errors.New("the catalog was changed by another program")
	}
	if err := c.readCatalog(ctx); err != nil {
		return err
	}
	return c.each(func(e dbfile.Entry, m *fileCopy) error {
		if err := m.checkFile(false); err != nil || reached(e, m) {
			return err
		}
		if c.useEpoch(m.database, e.Epoch); onStream(e, m) {
			if err := m.advance(ctx, e.TXID); reached(e, m) || err != nil && !errors.Is(err, errGap) {
				return err
			}
		}
		return c.restoreMember(ctx, e, m)
	})
}

func (c *directoryCopy) restoreMember(ctx context.Context, e dbfile.Entry, m *fileCopy) error {
	p, err := m.replica.Near(ctx, replica.Position{Epoch: e.Stream, TXID: e.TXID}, time.Time{})
	if err != nil {
		return err
	}
	c.markUnready()
	if databaseSize(p) > c.dir.free()/int64(2*len(c.entries)) {
		c.restoring.Lock()
		defer c.restoring.Unlock()
	}
	if m.dir.Role != roleStandby { // the file at its path never was a copy
		err = m.setAside(datedLabel())
	}
	if err == nil {
		err = os.MkdirAll(filepath.Dir(m.Path), 0o777)
	}
	if err == nil {
		err = m.restore(ctx, fmt.Sprint(e.Epoch), p)
	}
	if err != nil {
		c.standby.mu.Lock()
		defer c.standby.mu.Unlock()
		c.standby.restores++
		return fmt.Errorf("%s: %w", e.Name, err)
	}
	return nil
}

func (c *directoryCopy) checkFile(always bool) error {
	if err := c.fileCopy.checkFile(always); err != nil {
		return err
	}
	return c.each(func(_ dbfile.Entry, m *fileCopy) error { return m.checkFile(always) })
}

// whole fails unless every database is where the catalog says.
func (c *directoryCopy) whole() error {
	if !c.usable() || c.read != c.dir.Position {
		return errors.New("its catalog is not restored yet")
	}
	return c.each(func(e dbfile.Entry, m *fileCopy) error {
		if !reached(e, m) {
			return fmt.Errorf("%s is not restored yet", m.Path)
		}
		return nil
	})
}

func (c *directoryCopy) canLead(ctx context.Context) error {
	var size int64
	err := c.whole()
	for _, m := range c.members {
		if info, statErr := os.Stat(m.Path); statErr == nil {
			size, err = size+info.Size(), cmp.Or(err, mayWrite(m.Path))
		}
	}
	if err != nil {
		return err
	}
	if err := c.room(ctx, size, "the first snapshots"); err != nil {
		return err
	}
	return c.checkPrograms(ctx)
}

func (c *directoryCopy) checkReaders() error {
	if err := c.whole(); err != nil {
		return err
	}
	return c.each(func(_ dbfile.Entry, m *fileCopy) error { return m.checkReaders() })
}

func (c *directoryCopy) hold() error {
	err := c.whole()
	if err == nil {
		err = c.fileCopy.hold()
		if err == nil {
			err = c.each(func(_ dbfile.Entry, m *fileCopy) error { return m.hold() })
		}
	}
	if err != nil {
		c.release()
	}
	return err
}

func (c *directoryCopy) release() {
	c.fileCopy.release()
	for _, m := range c.members {
		m.release()
	}
}

// makeWritable gives the catalog no base, because an epoch's first catalog must name that epoch's streams.
func (c *directoryCopy) makeWritable(replica.Position) (map[string]*base, error) {
	if err := c.file.SwitchToWAL(); err != nil {
		return nil, err
	}
	var mu sync.Mutex
	bases := map[string]*base{}
	err := c.each(func(e dbfile.Entry, m *fileCopy) error {
		if err := removeIfPresent(m.dir.path(stateFile)); err != nil {
			return err
		}
		b, err := m.sealBase(replica.Base{Position: replica.Position{Epoch: e.Epoch, TXID: m.dir.Position.TXID}, Stream: e.Stream})
		mu.Lock()
		defer mu.Unlock()
		if b != nil {
			bases[e.Name] = b
		}
		return err
	})
	return bases, err
}

func (c *directoryCopy) close() {
	c.fileCopy.close()
	for _, m := range c.members {
		m.close()
		m.dir.close()
	}
	clear(c.members)
	c.entries, c.read = nil, replica.Position{}
}
