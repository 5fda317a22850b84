// Package basebackup streams a full or incremental base backup from a primary or a standby into an
// archive, without a local copy.
package basebackup

import (
	"archive/tar"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"runtime"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/archive/pagelist"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
)

// Options configures one backup.
type Options struct {
	// Server is an ordinary connection to any database, as a superuser or a role
	// with REPLICATION. It needs no "replication" line in pg_hba.conf.
	Server *pgx.ConnConfig
	// SwitchWAL runs pg_switch_wal() on the primary. A backup from a standby
	// needs it to get its last segment archived. It is retried on failure.
	SwitchWAL func(context.Context) error
	Owner     string // see archive.Identity
	Member    string // recorded in the label; see MemberOf

	// Zeroed, if set, is told of each stored page that is all zeros, which no checksum covers. file is
	// relative to the data directory. It must not block.
	Zeroed func(file string, block int64)

	// Incremental stores only the pages that differ from the newest backup's. If that backup
	// cannot be built on, the result is a full backup with FullBecause.
	Incremental  bool
	ScratchDir   string                  // for the parent's page hashes, 0.2 % of its size; default: the temporary directory
	CheckScratch func(bytes int64) error // if set, may refuse that space
	Secret       []byte                  // see archive.Archive.NewHashKey

	Jobs             int           // CPUs that compress; default: all, up to 4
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
	server, err := connect(ctx, o.Server)
	if err != nil {
		return archive.Backup{}, fmt.Errorf("connect for a base backup: %w", err)
	}
	defer server.close()
	j := &job{Options: o, archive: a, server: server, copied: map[string]bool{}, hashKey: a.NewHashKey(o.Secret)}
	j.identity = archive.Identity{SystemID: server.systemID, SegmentSize: server.segmentSize, Owner: o.Owner}
	if _, err := a.Claim(ctx, j.identity); err != nil {
		return archive.Backup{}, err
	}
	if o.Incremental {
		if err := j.chooseParent(ctx); err != nil {
			j.backup.FullBecause = err.Error()
		} else {
			defer func() { _ = j.parent.Close() }()
		}
	}
	j.backup.Info = archive.Info{SystemID: server.systemID, SegmentSize: server.segmentSize, Version: server.version, BeginTime: now()}
	if j.backup.ID, err = a.BeginBackup(ctx, j.backup.BeginTime, j.backup.Parent); err != nil {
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

type job struct {
	Options
	archive  *archive.Archive
	identity archive.Identity
	server   *session
	backup   archive.Backup
	estimate int64
	copied   map[string]bool // see noteEntry

	parent  *pagelist.Table // nil for a full backup
	hashKey archive.HashKey
	hasher  *pagelist.Hasher
	hashes  *pagelist.Writer
	parts   []archive.Part
	entries int // of the object that is being uploaded
	page    [pagelist.PageSize]byte
}

func (j *job) run(ctx context.Context) (err error) {
	b := &j.backup
	j.Progress.Report("waiting for a checkpoint", 0, 0)
	if b.BeginLSN, b.Timeline, err = j.server.start(label(b.ID, j.Member), !j.SpreadCheckpoint); err != nil {
		return err
	}
	spaces, estimate, err := j.server.tablespaces()
	if err != nil {
		return err
	}
	j.estimate = estimate
	size, err := j.archive.PutHashes(ctx, b.ID, j.hashKey, func(w io.Writer) ([]archive.Part, error) {
		j.hasher, j.hashes = pagelist.NewHasher(j.hashKey), pagelist.NewWriter(w, pagelist.Hashes)
		for _, t := range spaces {
			if t.OID != 0 {
				b.Tablespaces = append(b.Tablespaces, t)
			}
			if err := j.uploadTablespace(ctx, t.OID); err != nil {
				return nil, err
			}
		}
		return j.parts, j.hashes.Close()
	})
	b.StoredSize += size
	if err != nil {
		return err
	}
	if err := j.server.nextFile(); err != nil {
		return err
	}
	if err := j.upload(ctx, archive.ManifestName, func(w io.Writer) error { _, err := io.Copy(w, j.server); return err }); err != nil {
		return err
	}
	if b.EndLSN, b.EndTimeline, err = j.server.finish(); err != nil {
		return err
	}
	if err := j.checkComplete(); err != nil {
		return err
	}
	j.server.close()
	b.EndTime = now()
	if err := j.awaitWAL(ctx); err != nil {
		return err
	}
	if err := j.archive.CheckChain(ctx, *b); err != nil {
		return err
	}
	return j.archive.FinishBackup(ctx, *b)
}

func (j *job) upload(ctx context.Context, name string, write func(io.Writer) error) error {
	f, err := j.archive.PutBackupFile(ctx, j.backup.ID, name, j.Jobs, write)
	j.backup.Files = append(j.backup.Files, f)
	j.parts, j.entries = append(j.parts, archive.Part{Key: f.Key, Entries: j.entries}), 0
	j.backup.StoredSize += f.Size
	return err
}

// entries is the server's tar of one tablespace, positioned at an entry unless err is set.
type entries struct {
	*tar.Reader
	header *tar.Header
	err    error
	seen   func(name string)
}

// next skips what no backup holds. A restore links tablespaces itself, and decides whether it is a standby.
func (in *entries) next() {
	for in.header, in.err = in.Next(); in.err == nil; in.header, in.err = in.Next() {
		in.seen(in.header.Name)
		if in.header.Typeflag != tar.TypeSymlink && in.header.Name != "standby.signal" {
			return
		}
	}
}

func (j *job) uploadTablespace(ctx context.Context, oid uint32) (err error) {
	if err := j.server.nextFile(); err != nil {
		return err
	}
	in := &entries{Reader: tar.NewReader(j.server), seen: func(name string) { j.noteEntry(oid, name) }}
	in.next()
	if j.parent != nil {
		err = j.uploadChanges(ctx, oid, in)
	} else {
		err = j.uploadTars(ctx, oid, in)
	}
	if err != nil || !errors.Is(in.err, io.EOF) {
		return cmp.Or(err, in.err)
	}
	_, err = io.Copy(io.Discard, j.server)
	return err
}

// uploadTars splits the server's tar at file boundaries, so that a restore
// can extract the parts in parallel.
func (j *job) uploadTars(ctx context.Context, oid uint32, in *entries) error {
	for part := 0; part == 0 || in.err == nil; part++ {
		err := j.upload(ctx, archive.TarName(oid, part), func(w io.Writer) error {
			out := tar.NewWriter(w)
			if h := in.header; part == 0 && in.err == nil { // barman takes the directory's mode and owner from this entry
				top := &tar.Header{Name: "./", Typeflag: tar.TypeDir, Mode: 0o700, Uid: h.Uid, Gid: h.Gid, Uname: h.Uname, Gname: h.Gname, ModTime: h.ModTime}
				if err := out.WriteHeader(top); err != nil {
					return err
				}
			}
			for size := int64(0); in.err == nil && (size == 0 || size+in.header.Size <= j.PartSize); in.next() {
				in.header.Format = tar.FormatUnknown
				err := out.WriteHeader(in.header)
				if err == nil {
					err = j.readEntry(entryOf(oid, in.header), in, func(_ int64, page []byte) error { _, err := out.Write(page); return err })
				}
				if err != nil {
					return err
				}
				size += in.header.Size
			}
			return out.Close()
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// awaitWAL waits for complete segments, because barman cannot read tails.
func (j *job) awaitWAL(ctx context.Context) error {
	j.Progress.Report("waiting for WAL to be archived", 0, 0)
	ctx, cancel := context.WithTimeoutCause(ctx, j.WALTimeout,
		fmt.Errorf("WAL up to %s was not archived within %s: check WAL archiving with `holdfast status`", j.backup.EndLSN, j.WALTimeout))
	defer cancel()
	needSwitch := j.server.standby && j.SwitchWAL != nil
	for delay := 20 * time.Millisecond; ; delay = min(delay*5/4, 2*time.Second) {
		var switchErr error
		if needSwitch {
			switchErr = j.SwitchWAL(ctx)
			needSwitch = switchErr != nil
		}
		stored, err := j.walIsStored(ctx)
		if stored || errors.Is(err, ErrUnrecoverable) {
			return err
		}
		select {
		case <-ctx.Done():
			return errors.Join(context.Cause(ctx), switchErr, err)
		case <-time.After(delay):
		}
	}
}

// ErrUnrecoverable means that the archive will never have this backup's WAL.
// Another backup, after a checkpoint on the primary, can succeed.
var ErrUnrecoverable = errors.New("the backup cannot be recovered")

func (j *job) walIsStored(ctx context.Context) (bool, error) {
	b := j.backup
	x, err := j.archive.ListWAL(ctx, j.identity, wal.SegmentAt(b.Timeline, b.BeginLSN, xlog.LSN(b.SegmentSize)))
	if err != nil || x.LatestTimeline() < b.EndTimeline {
		return false, err
	}
	h, err := j.archive.ReadHistory(ctx, x.LatestTimeline())
	if err != nil {
		return false, err
	}
	if !b.On(h) {
		return false, fmt.Errorf("%w: timeline %d in the archive forked off before its end; take another", ErrUnrecoverable, h.Timeline())
	}
	w := x.Stream(h)
	if w.HasSegments(b.BeginLSN, b.EndLSN) {
		return true, nil
	}
	if w.LastArchived().End >= b.EndLSN {
		return false, fmt.Errorf("%w: the archive lacks WAL between %s and %s; run CHECKPOINT on the primary and take another", ErrUnrecoverable, b.BeginLSN, b.EndLSN)
	}
	return false, nil
}
