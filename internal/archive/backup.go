package archive

import (
	"bytes"
	"context"
	"crypto/rand"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
)

const (
	baseDir   = "base/"
	extrasDir = "holdfast/backups/"
	idFormat  = "20060102T150405"

	// Under the first of backupDirs.
	infoName = "/backup.info"
	pinName  = "/annotations/keep"
	// Under the second.
	startedName      = "/started-"
	filesName        = "/files.json"
	doneName         = "/done"
	verificationName = "/verification.json"
	skippedName      = "/skipped.json"
	aloneName        = "/alone"
)

// ManifestName is PostgreSQL's list of a backup's files, which pg_verifybackup reads.
const ManifestName = "backup_manifest"

// Pin exempts a backup from retention. The values are barman-cloud-backup-keep's.
type Pin string

const (
	PinNone       Pin = ""
	PinStandalone Pin = "standalone" // with the WAL that makes it consistent
	PinFull       Pin = "full"       // with all later WAL
)

// Backup is a finished base backup.
type Backup struct {
	ID string `json:"id"`
	Info
	Parent       string        `json:"parent,omitempty"` // of an incremental backup
	StoredSize   int64         `json:"stored_bytes"`
	Pin          Pin           `json:"pin,omitempty"`
	Verification *Verification `json:"verification,omitempty"` // the latest
	// Damage is what a listing reveals. Info may be empty if it is set.
	Damage *DamageError `json:"damage,omitempty"`
	// Suspect says why it may hold a damaged page. Restores and pruning prefer other backups.
	Suspect string `json:"suspect,omitempty"`
	// Skipped has the symbolic links and special files in the data directory, which no backup holds.
	Skipped []string `json:"skipped_files,omitempty"`
	Files   []File   `json:"-"`

	// FullBecause says of a new backup why it is not incremental, although that was asked for.
	FullBecause string `json:"full_because,omitempty"`
	// ComparedBecause says of a new increment why it read the whole database.
	ComparedBecause string `json:"compared_because,omitempty"`

	alone     bool // a prune has deleted the WAL after it
	objects   []bucket.Object
	links     []link   // to the ancestors, newest first
	ancestors []Backup // likewise; see linked
}

// Verification is the result of verifying a backup.
type Verification struct {
	Backup  string         `json:"backup"`
	Time    time.Time      `json:"time"`
	Seconds float64        `json:"seconds"`
	OK      bool           `json:"ok"`
	EndLSN  xlog.LSN       `json:"end_lsn,omitempty"` // of the replay
	Passed  []string       `json:"passed,omitempty"`  // names of checks
	Skipped []string       `json:"skipped,omitempty"` // checks, with the reason
	Damage  []*DamageError `json:"damage,omitempty"`
	Failure string         `json:"failure,omitempty"` // of a check other than checksums
	Suspect string         `json:"suspect,omitempty"` // the backup's; no check can clear it
}

var tarName = regexp.MustCompile(`^(data|\d{1,10})(?:_\d+)?\.tar$`)

// TarName returns the name of a tablespace's nth tar, counted from 0. OID 0 is
// the data directory.
func TarName(oid uint32, n int) string {
	name := "data"
	if oid != 0 {
		name = fmt.Sprint(oid)
	}
	if n > 0 {
		name += fmt.Sprintf("_%04d", n)
	}
	return name + ".tar"
}

// PagesName returns the name of an incremental backup's nth page list, counted from 0.
func PagesName(n int) string { return fmt.Sprintf("data_%04d.pages", n) }

// HoldsData reports whether f is a tar or a page list.
func (f File) HoldsData() bool {
	_, isTar := f.Tar()
	return isTar || strings.HasSuffix(f.Name(), ".pages")
}

func validID(id string) bool {
	_, err := time.Parse(idFormat, strings.TrimSuffix(id, incrementalSuffix))
	return err == nil
}

// Name is the file's name without suffixes for compression and encryption.
func (f File) Name() string {
	name, _ := splitKey(f.Key)
	return name
}

// Tar reports whether f is a tar, and of which tablespace.
func (f File) Tar() (oid uint32, ok bool) {
	m := tarName.FindStringSubmatch(f.Name())
	if m == nil {
		return 0, false
	}
	n, _ := strconv.ParseUint(m[1], 10, 32) // 0 for "data"
	return uint32(n), true
}

// BeginBackup reserves a backup ID, normally now in UTC. A process keeps an ID
// only if its own marker is the only object there, so two never share one. parent is the ID
// of the backup on which an incremental one builds, or "".
func (a *Archive) BeginBackup(ctx context.Context, now time.Time, parent string) (string, error) {
	for ; ; now = now.Add(time.Second) {
		second := now.UTC().Format(idFormat)
		id := second
		if parent != "" {
			id += incrementalSuffix
			if id <= parent { // the parent's host had a fast clock
				now, _ = time.Parse(idFormat, strings.TrimSuffix(parent, incrementalSuffix))
				continue
			}
		}
		_, extras := backupDirs(id)
		marker := extras + startedName + rand.Text()
		if err := a.putMarker(ctx, marker); err != nil {
			return "", err
		}
		objects, err := a.listBackups(ctx, second, "")
		if err != nil || len(objects[second])+len(objects[second+incrementalSuffix]) <= 1 {
			return id, err
		}
		_ = a.Bucket.Delete(ctx, marker) // a leftover marker is harmless
	}
}

// FinishBackup makes a backup visible. Its files and WAL must be stored.
func (a *Archive) FinishBackup(ctx context.Context, b Backup) error {
	_, extras := backupDirs(b.ID)
	text := b.format(a.Cluster)
	info := File{b.infoKey(), int64(len(text)), checksum(text)}
	var descriptions errgroup.Group
	descriptions.Go(func() error { return putJSON(ctx, a, extras+filesName, append(slices.Clip(b.Files), info)) })
	if len(b.Skipped) > 0 {
		descriptions.Go(func() error { return putJSON(ctx, a, extras+skippedName, b.Skipped) })
	}
	if b.Incremental() {
		descriptions.Go(func() error { return putJSON(ctx, a, extras+chainName, b.links) })
	}
	if err := descriptions.Wait(); err != nil {
		return err
	}
	if err := a.Bucket.Put(ctx, info.Key, bytes.NewReader(text)); err != nil {
		return err
	}
	return a.putMarker(ctx, extras+doneName)
}

// DeleteBackup deletes a backup. An interruption leaves it intact or unfinished.
func (a *Archive) DeleteBackup(ctx context.Context, id string) error {
	base, extras := backupDirs(id)
	for _, key := range []string{extras + doneName, base + infoName} {
		if err := a.Bucket.Delete(ctx, key); err != nil {
			return err
		}
	}
	objects, err := a.listBackups(ctx, id+"/", "")
	if err != nil {
		return err
	}
	return a.Bucket.Delete(ctx, keysOf(objects[id])...)
}

// SetPin pins or unpins a backup. A pin also keeps the backup's ancestors.
func (a *Archive) SetPin(ctx context.Context, id string, pin Pin) error {
	base, _ := backupDirs(id)
	if pin == PinNone {
		return a.Bucket.Delete(ctx, base+pinName)
	}
	return a.Bucket.Put(ctx, base+pinName, strings.NewReader(string(pin)))
}

// PutVerification records a backup's latest verification.
func (a *Archive) PutVerification(ctx context.Context, v Verification) error {
	_, extras := backupDirs(v.Backup)
	return putJSON(ctx, a, extras+verificationName, v)
}

// DeleteVerification marks a backup as not verified.
func (a *Archive) DeleteVerification(ctx context.Context, id string) error {
	_, extras := backupDirs(id)
	return a.Bucket.Delete(ctx, extras+verificationName)
}
