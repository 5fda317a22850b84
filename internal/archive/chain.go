package archive

import (
	"context"
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"

	"golang.org/x/sync/errgroup"
)

// An incremental backup holds the pages that differ from its parent's. It and its ancestors, of
// which the oldest is a full backup, are its chain.

const (
	// incrementsDir is one that earlier versions and barman neither list nor prune.
	incrementsDir     = "holdfast/increments/"
	incrementalSuffix = "I" // of the ID
	chainName         = "/chain.json"

	// maxChain bounds the requests of a restore and of each audit.
	maxChain = 200
)

func isIncremental(id string) bool { return strings.HasSuffix(id, incrementalSuffix) }

// Incremental reports whether b needs other backups.
func (b Backup) Incremental() bool { return isIncremental(b.ID) }

// backupDirs returns where a backup has its data, and where holdfast's descriptions of it are.
func backupDirs(id string) (base, extras string) {
	if isIncremental(id) {
		return incrementsDir + id, incrementsDir + id
	}
	return baseDir + id, extrasDir + id
}

// link names an ancestor. The checksum tells it from another backup with that ID.
type link struct {
	ID         string `json:"id"`
	InfoSHA256 string `json:"info_sha256"`
}

func (b Backup) infoKey() string {
	base, _ := backupDirs(b.ID)
	return base + infoName
}

func (b Backup) link() link {
	if i := slices.IndexFunc(b.Files, func(f File) bool { return f.Key == b.infoKey() }); i >= 0 {
		return link{b.ID, b.Files[i].SHA256}
	}
	return link{ID: b.ID}
}

// Chain returns b and its ancestors, newest first. It is complete unless b has Damage.
func (b Backup) Chain() []Backup { return append([]Backup{b}, b.ancestors...) }

// Full returns the full backup that b builds on, or b itself.
func (b Backup) Full() Backup { return b.Chain()[len(b.ancestors)] }

// BuildOn makes b an increment of parent.
func (b *Backup) BuildOn(parent Backup) {
	b.Parent, b.links, b.ancestors = parent.ID, append([]link{parent.link()}, parent.links...), parent.Chain()
}

// needs reports whether the chain of b includes this backup.
func (b Backup) needs(id string) bool {
	return id == b.ID || slices.ContainsFunc(b.links, func(l link) bool { return l.ID == id })
}

// Owns reports whether key is in a directory of b.
func (b Backup) Owns(key string) bool { return path.Base(path.Dir(key)) == b.ID }

func (b *Backup) loadLinks(ctx context.Context, a *Archive) error {
	_, extras := backupDirs(b.ID)
	links, err := getJSON[[]link](ctx, a, extras+chainName)
	if err != nil {
		return err
	}
	child := b.ID
	for _, l := range links {
		if !validID(l.ID) || l.ID >= child || !isIncremental(child) {
			return Corrupt(extras+chainName, fmt.Errorf("%q cannot be the parent of %s", l.ID, child))
		}
		child = l.ID
	}
	if isIncremental(child) {
		return Corrupt(extras+chainName, errors.New("it names no full backup"))
	}
	b.links, b.Parent = links, links[0].ID
	return nil
}

func compareID(b Backup, id string) int { return strings.Compare(b.ID, id) }

// linked returns b with its ancestors from among others, which are in order. What is wrong with their files is then
// wrong with b too.
func (b Backup) linked(others []Backup) Backup {
	b.ancestors = nil
	inherits := b.FromWAL // the pages that it did not read, and any doubt about them
	for _, l := range b.links {
		ancestor := Backup{ID: l.ID}
		if i, found := slices.BinarySearchFunc(others, l.ID, compareID); !found {
			ancestor.Damage = missing(ancestor.infoKey())
		} else if ancestor = others[i]; ancestor.Damage == nil && ancestor.link() != l {
			ancestor.Damage = Corrupt(ancestor.infoKey(), fmt.Errorf("it is not the backup that %s builds on", b.ID))
		}
		b.ancestors = append(b.ancestors, ancestor)
		if b.Damage == nil {
			b.Damage = ancestor.Damage
		}
		if inherits && b.Suspect == "" && ancestor.Suspect != "" {
			b.Suspect = "it has pages of backup " + ancestor.ID + ", which is suspect"
		}
		inherits = inherits && ancestor.FromWAL
		v := ancestor.Verification
		if v == nil || b.Verification != nil && !b.Verification.Time.Before(v.Time) {
			continue
		}
		if damage := slices.DeleteFunc(slices.Clone(v.Damage), func(d *DamageError) bool { return !ancestor.Owns(d.Key) }); len(damage) > 0 {
			b.Verification = &Verification{Backup: b.ID, Time: v.Time, Damage: damage}
		}
	}
	return b
}

// linkAll links each of the backups to those among them and others.
func linkAll(backups, others []Backup) []Backup {
	all, linked := slices.Concat(backups, others), slices.Clone(backups)
	slices.SortFunc(all, func(a, b Backup) int { return compareID(a, b.ID) })
	for i, b := range backups {
		linked[i] = b.linked(all)
	}
	return linked
}

// loadAncestors returns the ancestors that these backups have in the archive. listed saves a
// listing if it covers them, and known saves reading those whose objects have not changed.
func (a *Archive) loadAncestors(ctx context.Context, backups []Backup, listed backupObjects, known []Backup) (ancestors []Backup, err error) {
	var ids []string
	for _, b := range backups {
		for _, l := range b.links {
			ids = append(ids, l.ID)
		}
	}
	slices.Sort(ids)
	if len(ids) > 0 && listed[ids[0]] == nil {
		if listed, err = a.listBackups(ctx, "", ids[0]); err != nil {
			return nil, err
		}
	}
	ids = slices.Compact(ids)
	ancestors = make([]Backup, len(ids))
	var g errgroup.Group
	g.SetLimit(8)
	for n, id := range ids {
		if i := slices.IndexFunc(known, func(b Backup) bool { return b.ID == id && b.Damage == nil && sameObjects(b.objects, listed[id]) }); i >= 0 {
			ancestors[n] = known[i]
			continue
		}
		g.Go(func() error {
			b, err := a.loadBackup(ctx, id, listed[id])
			if errors.Is(err, errUnfinished) {
				return nil
			}
			ancestors[n] = b
			return err
		})
	}
	if err := g.Wait(); err != nil {
		return nil, err
	}
	return slices.DeleteFunc(ancestors, func(b Backup) bool { return b.ID == "" }), nil
}

// CheckChain fails if an ancestor of b has been deleted or damaged since it was listed.
func (a *Archive) CheckChain(ctx context.Context, b Backup) error {
	ancestors, err := a.loadAncestors(ctx, []Backup{b}, nil, b.ancestors)
	if d := b.linked(ancestors).Damage; err == nil && d != nil {
		return d
	}
	return err
}

// NextParent returns the backup on which an incremental backup can build now. The error says why
// there is none.
func (c *Catalog) NextParent() (Backup, error) {
	for _, b := range slices.Backward(c.Backups) {
		switch {
		case !c.OnTimeline(b):
			continue
		case c.NeedsBackup():
			return Backup{}, fmt.Errorf("backup %s does not lead to the latest commit", b.ID)
		case len(b.Chain()) >= maxChain:
			return Backup{}, fmt.Errorf("the chain of backup %s has reached %d backups", b.ID, maxChain)
		}
		for _, ancestor := range b.ancestors {
			if v := ancestor.Verification; v != nil && v.Failure != "" {
				return Backup{}, fmt.Errorf("backup %s failed verification", ancestor.ID)
			}
		}
		return b, nil
	}
	return Backup{}, errors.New("there is no earlier backup on this timeline")
}
