// Package basebackup takes a full or incremental base backup of a primary or a standby on this host,
// and streams it into an archive without a local copy. job.run has the steps.
package basebackup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/archive/archiveapi"
	"github.com/holdfast-db/holdfast/internal/archive/datafiles"
	"github.com/holdfast-db/holdfast/internal/archive/pagelist"
	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
)

// Options configures one backup.
type Options struct {
	Server
	// SwitchWAL runs pg_switch_wal() on the primary. A backup from a standby
	// needs it to get its last segment archived. It is retried on failure.
	SwitchWAL   func(context.Context) error
	Owner       string // see archive.Identity
	Member      string // recorded in the label; see MemberOf
	Incarnation uint64 // of the member's data directory

	// Zeroed, if set, is told of each stored page that is all zeros, which no checksum covers. file is
	// relative to the data directory. It must not block.
	Zeroed func(file string, block int64)

	// Incremental stores only the pages that have changed since the newest backup. If that backup
	// cannot be built on, the result is a full backup with FullBecause.
	Incremental bool
	// Repaired means that a member has had a damaged page since the newest backup began. An increment
	// then compares all pages, so that it inherits no damage.
	Repaired     bool
	ScratchDir   string                  // for the parent's page hashes, up to 0.2 % of its size; default: the temporary directory
	CheckScratch func(bytes int64) error // if set, may refuse that space
	Secret       []byte                  // see archive.Archive.NewHashKey

	Gzip             bool          // see archive.Compression
	Jobs             int           // CPUs; default: all, up to 4
	SpreadCheckpoint bool          // start later, with less I/O
	PartSize         int64         // start a new object after this many bytes; default 128 MB
	WALTimeout       time.Duration // how long to wait for the backup's WAL; default 10 minutes
	Progress         archive.ProgressFunc
}

// Create takes a backup. It returns once the backup and the WAL that makes it
// consistent are stored. After a failure it deletes what it uploaded.
func Create(ctx context.Context, a *archive.Archive, o Options) (archive.Backup, error) {
	o.Jobs = cmp.Or(o.Jobs, min(runtime.GOMAXPROCS(0), 4))
	o.PartSize = cmp.Or(o.PartSize, 128<<20)
	o.WALTimeout = cmp.Or(o.WALTimeout, 10*time.Minute)
	ctx = o.Progress.WaitOutOutages(ctx, 0)
	b, err := create(ctx, a, o)
	if errors.Is(err, errSourceGone) && ctx.Err() == nil {
		b, err = create(ctx, a, o)
	}
	if unusable, ok := errors.AsType[unusableParent](err); ok && ctx.Err() == nil {
		o.Incremental = false
		b, err = create(ctx, a, o)
		b.FullBecause = unusable.Error()
	}
	return b, err
}

// job is one backup in progress.
type job struct {
	Options
	archive  *archive.Archive
	identity archive.Identity
	server   *session
	parent   *archive.Parent // nil for a full backup
	backup   archive.Backup
}

func create(ctx context.Context, a *archive.Archive, o Options) (archive.Backup, error) {
	server, err := connect(ctx, o.Server)
	if err != nil {
		return archive.Backup{}, err
	}
	defer server.close()
	j := &job{Options: o, archive: a, server: server, identity: archive.Identity{SystemID: server.systemID, SegmentSize: server.segmentSize, Owner: o.Owner}}
	if err := j.reserveID(ctx); err != nil {
		return archive.Backup{}, err
	}
	if err := j.run(ctx); err != nil {
		server.close()
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 10*time.Second)
		defer cancel()
		_ = a.DeleteBackup(ctx, j.backup.ID) // prune deletes what remains
		return archive.Backup{}, fmt.Errorf("base backup %s: %w", j.backup.ID, err)
	}
	return j.backup, nil
}

// reserveID claims the archive and chooses the parent, on which the ID depends.
func (j *job) reserveID(ctx context.Context) (err error) {
	if _, err := j.archive.Claim(ctx, j.identity); err != nil {
		return err
	}
	if j.Incremental {
		j.Progress.Report("finding the last backup", 0, 0)
		if j.parent, err = findParent(ctx, j.archive, j.Secret); err != nil {
			j.backup.FullBecause = err.Error()
		} else {
			j.backup.BuildOn(j.parent.Backup)
		}
	}
	j.backup.Info = archive.Info{SystemID: j.server.systemID, SegmentSize: j.server.segmentSize, Version: j.server.version, BeginTime: now()}
	j.backup.ID, err = j.archive.BeginBackup(ctx, j.backup.BeginTime, j.backup.Parent)
	return err
}

// run takes the backup, step by step.
func (j *job) run(ctx context.Context) error {
	listing, err := j.start(ctx)
	if err != nil {
		return err
	}
	reader := &datafiles.Reader{Jobs: j.Jobs, Hash: true, HashKey: j.archive.NewHashKey(j.Secret)}
	objects := &store{listing: listing, partSize: j.PartSize, zeroed: j.Zeroed, upload: func(name string) (*archive.Upload, error) { return j.upload(ctx, name) }}
	if j.parent != nil {
		base, err := j.loadBaseline(ctx, listing)
		if err != nil {
			return err
		}
		defer func() { _ = base.hashes.Close() }()
		reader.Next, reader.HashKey, objects.parent = base.next, j.parent.Key, base.hashes
	}
	if err := j.copyFiles(ctx, listing, reader, objects); err != nil {
		_, _, err = objects.close(err)
		return err
	}
	if err := j.awaitUploads(ctx, objects, reader.HashKey); err != nil {
		return err
	}
	if err := j.server.checkCopies(ctx, j.listWAL); err != nil {
		return err
	}
	if err := j.server.checkBadPages(ctx, reader.BadPages(), j.listWAL); err != nil {
		return err
	}
	if err := j.archive.CheckChain(ctx, j.backup); err != nil {
		return err
	}
	return j.archive.FinishBackup(ctx, j.backup)
}

// start begins the backup on the server, and returns the files that it must hold.
func (j *job) start(ctx context.Context) (*datafiles.Listing, error) {
	b := &j.backup
	j.Progress.Report("waiting for a checkpoint", 0, 0)
	if err := j.server.start(ctx, label(b.ID, j.Member), !j.SpreadCheckpoint); err != nil {
		return nil, err
	}
	b.BeginLSN, b.Timeline = j.server.begin.LSN, j.server.begin.Timeline
	listing, err := j.server.dir.List()
	if err != nil {
		return nil, err
	}
	b.Skipped = listing.Skipped
	for _, t := range listing.Tablespaces {
		name := cmp.Or(j.server.expected[xlog.Relation{Tablespace: t.OID}].name, fmt.Sprint(t.OID))
		b.Tablespaces = append(b.Tablespaces, archiveapi.Tablespace{Name: name, OID: t.OID, Location: t.Location})
	}
	return listing, nil
}

// copyFiles passes the files from reader to objects, and ends the backup on the server.
func (j *job) copyFiles(ctx context.Context, listing *datafiles.Listing, reader *datafiles.Reader, objects *store) error {
	if err := objects.open(); err != nil {
		return err
	}
	b := &j.backup
	var current *datafiles.File
	err := j.server.read(ctx, reader, listing, func(p datafiles.Piece) error {
		if p.File != current {
			current, b.Size = p.File, b.Size+p.File.Size
		}
		done := b.Size - p.File.Size + p.First*pagelist.PageSize
		j.Progress.Report("copying data", done, max(listing.Size, b.Size))
		return objects.add(p)
	})
	if err != nil {
		return err
	}
	j.server.close()
	b.EndLSN, b.EndTimeline, b.EndTime, b.Label = j.server.end.LSN, j.server.end.Timeline, now(), j.server.label
	return nil
}

// awaitUploads returns when the archive has the backup's data, its descriptions and its WAL.
func (j *job) awaitUploads(ctx context.Context, objects *store, key archive.HashKey) error {
	var parts []archive.File
	var hashes archive.PageHashes
	var manifest archive.File
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() (err error) {
		if parts, hashes, err = objects.close(nil); err != nil {
			return err
		}
		hashes.Origin = j.origin()
		return j.archive.PutPageHashes(ctx, j.backup.ID, key, hashes)
	})
	g.Go(func() (err error) {
		manifest, err = j.putManifest(ctx, objects.manifest)
		return err
	})
	g.Go(func() error { return j.awaitWAL(ctx) })
	if err := g.Wait(); err != nil {
		return err
	}
	j.backup.Files = slices.Concat(parts, []archive.File{manifest})
	j.backup.StoredSize = hashes.Hashes.Size + hashes.Outline.Size
	for _, f := range j.backup.Files {
		j.backup.StoredSize += f.Size
	}
	return nil
}

func (j *job) upload(ctx context.Context, name string) (*archive.Upload, error) {
	return j.archive.Upload(ctx, j.backup.ID, name, archive.Compression{Gzip: j.Gzip, Jobs: j.Jobs})
}

func (j *job) putManifest(ctx context.Context, entries []manifestEntry) (archive.File, error) {
	h := xlog.History{{Timeline: j.backup.Timeline}}
	if j.backup.EndTimeline != j.backup.Timeline {
		var err error
		if h, err = j.server.history(j.backup.EndTimeline); err != nil {
			return archive.File{}, fmt.Errorf("read the history of the backup's end: %w", err)
		}
	}
	u, err := j.upload(ctx, archive.ManifestName)
	if err != nil {
		return archive.File{}, err
	}
	return u.Finish(writeManifest(u, entries, j.backup.Info, h))
}

func (j *job) origin() archive.Origin {
	return archive.Origin{DataChecksums: j.server.checksums, Member: j.Member, Incarnation: j.Incarnation}
}

func label(id, member string) string {
	if member == "" {
		return "holdfast " + id
	}
	return "holdfast " + id + " on " + member
}

// MemberOf returns the member that took b, or "" if that is unknown.
func MemberOf(b archive.Backup) string {
	_, rest, _ := strings.Cut(b.Label, "LABEL: "+label(b.ID, "")+" on ")
	member, _, _ := strings.Cut(rest, "\n")
	return member
}

// now rounds up to the precision with which ranges are printed.
func now() time.Time { return time.Now().UTC().Add(time.Millisecond).Truncate(time.Millisecond) }
