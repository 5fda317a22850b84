package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/archive/archiveapi"
	"github.com/holdfast-db/holdfast/internal/archive/restore"
	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/node/instance/dircheck"
	"github.com/holdfast-db/holdfast/internal/postgres/localpg"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/sys/atomicfile"
	"github.com/holdfast-db/holdfast/internal/sys/statefile"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// A clone is quicker than replaying more WAL than this and than the backup's size.
const maxSeedWAL = 2 << 30

// Seed fills dir for a new standby and returns the position from which it must stream. It
// returns 0 and no error if the cluster has no backup. tablespaces has a directory for each OID
// that the primary has.
func (s *Service) Seed(ctx context.Context, dir, tablespacePrefix string, tablespaces map[uint32]string, progress func(done, total int64)) (cluster.LSN, error) {
	c, _ := s.current()
	if c.URL == "" {
		return 0, nil
	}
	primary, err := s.statusOf(ctx, s.State().ClusterState.Primary.Node)
	if err != nil || primary.Backups == 0 {
		return 0, err
	}
	report, done, err := s.beginJob(opSeed)
	if err != nil {
		return 0, err
	}
	defer done()
	for began := time.Now(); primary.Error != "" && err == nil; primary, err = s.statusOf(ctx, s.State().ClusterState.Primary.Node) {
		report.Report(fmt.Sprintf("waiting for WAL archiving, %s of %s so far", time.Since(began).Round(time.Second), listWait), 0, 0)
		if !wait.Sleep(ctx, tickInterval) || time.Since(began) > listWait {
			return 0, errors.New("WAL archiving is failing")
		}
	}
	if err != nil {
		return 0, err
	}
	a, catalog, err := s.openShared(report.WaitOutOutages(ctx, listWait), c, Request{URL: primary.URL, Stored: primary.StoredLSN, Backup: primary.LastBackupID})
	if err != nil {
		return 0, err
	}
	b, err := catalog.Backup(primary.LastBackupID)
	if err != nil {
		return 0, err
	}
	if why := b.Doubt(); why != "" {
		return 0, fmt.Errorf("the last backup may hold damaged pages: %s", why)
	}
	if replay := int64(catalog.WAL.End - b.BeginLSN); replay > max(maxSeedWAL, b.Size) {
		return 0, fmt.Errorf("%d MB of WAL follow the last backup", replay>>20)
	}
	locations := map[string]string{}
	for oid, dir := range tablespaces {
		if !slices.ContainsFunc(b.Tablespaces, func(t archiveapi.Tablespace) bool { return t.OID == oid }) { // replay would not use dir
			return 0, fmt.Errorf("tablespace %d is newer than the last backup", oid)
		}
		locations[fmt.Sprint(oid)] = dir
	}
	r, err := restore.Seed(ctx, a, restore.Options{Dir: dir, Backup: b.ID, Timeline: s.State().ClusterState.Timeline, Tablespaces: locations, TablespacePrefix: tablespacePrefix,
		BinDir: s.BinDir, OSUser: s.OSUser, Jobs: jobCPUs(), Progress: func(p archiveapi.Progress) {
			report(p)
			if p.Total > 0 {
				progress(p.Done, p.Total)
			}
		}})
	s.reportDamage(ctx, err)
	return cluster.LSN(r.EndLSN), err
}

// SourceOptions converts the from_archive section of node.yaml.
func SourceOptions(c config.FromArchive) (o archive.Options, t archiveapi.Target, err error) {
	o = archive.Options{Options: c.Options, AgeIdentityFile: c.AgeIdentityFile}
	t = archiveapi.Target{Name: c.ToName, BeforeXID: uint32(c.BeforeXID & math.MaxUint32)}
	given := slices.DeleteFunc([]bool{c.ToTime != "", c.ToLSN != "", c.ToName != "", c.BeforeXID != 0}, func(set bool) bool { return !set })
	switch {
	case len(given) > 1:
		err = errors.New("set only one of to_time, to_lsn, to_name and before_xid")
	case c.BeforeXID < 0:
		err = errors.New("before_xid is negative: write a transaction ID like 7421")
	case c.ToTime != "":
		t.Time, err = restore.ParseTime(c.ToTime, time.Now())
	case c.ToLSN != "":
		t.LSN, err = wal.ParseLSN(c.ToLSN)
		if t.LSN == 0 {
			err = errors.New("invalid to_lsn: write an LSN like 0/3000148")
		}
	}
	return o, t, cmp.Or(err, archiveapi.CheckLossKinds(c.AcceptLoss))
}

// openSource returns the archive that from_archive means, which a major upgrade may have moved.
func openSource(ctx context.Context, c config.FromArchive) (*archive.Archive, archiveapi.Target, error) {
	o, target, err := SourceOptions(c)
	if err != nil {
		return nil, target, err
	}
	named, err := archive.OpenURL(ctx, o)
	if err != nil {
		return nil, target, err
	}
	a, err := restore.ChooseArchive(ctx, named, restore.Options{Target: target})
	return a, target, err
}

// RestoreFirst restores the first data directory of a new cluster. The directory appears only
// when it is complete and its losses are accepted, so an interrupted restore starts over.
func (s *Service) RestoreFirst(ctx context.Context, c config.FromArchive, tablespacePrefix string, progress archive.ProgressFunc) error {
	a, target, err := openSource(ctx, c)
	if err != nil {
		return err
	}
	// This fails early on a directory that the result could not replace.
	if err := os.Remove(s.DataDir); err != nil && !errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("%w: postgres.data must be empty and not a mount point", err)
	}
	work := s.DataDir + ".holdfast-restore"
	record := statefile.File[keptRestore]{Path: filepath.Join(work, keptRestoreName), Format: 1}
	source, err := describeSource(progress.WaitOutOutages(ctx, 0), a, c)
	if err != nil {
		return err
	}
	kept := record.Restore(s.Log)
	if kept.Source != source {
		r, err := s.restoreAnew(ctx, a, restore.Options{Dir: work, Target: target, TablespacePrefix: tablespacePrefix, BinDir: s.BinDir, OSUser: s.OSUser, Progress: progress})
		if err != nil {
			return err
		}
		kept = keptRestore{record.Format, source, r.Losses}
	}
	if left := kept.Losses.Except(c.AcceptLoss); len(left) > 0 {
		if err := record.Save(kept); err != nil {
			return fmt.Errorf("record what the restore lacks: %w", err)
		}
		return refuseLosses(left, work)
	}
	if err := os.Remove(record.Path); err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	if err := os.Rename(work, s.DataDir); err != nil {
		return err
	}
	return atomicfile.SyncDir(filepath.Dir(s.DataDir))
}

const keptRestoreName = "holdfast.losses"

// keptRestore marks a complete restore that waits for the user to accept its losses.
type keptRestore struct {
	Format int               `json:"format"`
	Source string            `json:"source"` // see describeSource
	Losses archiveapi.Losses `json:"losses"`
}

// describeSource returns a text that changes with the target, and when the archive gains WAL, a backup or a verdict.
func describeSource(ctx context.Context, a *archive.Archive, c config.FromArchive) (string, error) {
	catalog, err := a.LoadFrom(ctx, archive.Start{})
	if err != nil {
		return "", err
	}
	text := fmt.Sprintln(a.URL(), c.ToTime, c.ToLSN, c.ToName, c.BeforeXID, catalog.Timeline(), catalog.WAL.End)
	for _, b := range catalog.Backups {
		text += fmt.Sprintln(b.ID, b.Doubt())
	}
	return text, nil
}

func refuseLosses(losses archiveapi.Losses, dir string) error {
	var texts []string
	for _, l := range losses {
		texts = append(texts, strings.TrimSuffix(l.Text, "."))
	}
	return fmt.Errorf("the restored data is incomplete or in doubt: %s. It is kept in %s. To open it for writes, set from_archive.accept_loss to [%s] and start this node again",
		strings.Join(texts, "; "), dir, losses.Names())
}

// restoreAnew replaces o.Dir, and the tablespaces that an earlier attempt has left.
func (s *Service) restoreAnew(ctx context.Context, a *archive.Archive, o restore.Options) (r restore.Result, _ error) {
	leftovers, err := dircheck.UnusedTablespaces(s.DataDir, o.TablespacePrefix)
	if err != nil {
		return r, err
	}
	o.TablespacePrefix += strconv.FormatInt(time.Now().UnixNano(), 36) + "-"                               // an earlier directory may have the same OIDs
	for _, dir := range slices.Concat([]string{filepath.Join(o.Dir, keptRestoreName), o.Dir}, leftovers) { // the mark goes first
		if err := os.RemoveAll(dir); err != nil {
			return r, err
		}
	}
	_, done, err := s.beginJob(opSeed)
	if err != nil {
		return r, err
	}
	defer done()
	s.Log.Info("restoring the data directory", "archive", a.URL(), "target", o.Target.String())
	if r, err = s.restorePastDamage(ctx, a, o); err != nil {
		return r, err
	}
	s.Log.Info("restored the data directory", "backup", r.Backup, "lsn", r.EndLSN, "last_commit", r.LastCommit, "notes", r.Notes)
	for _, text := range r.Warnings {
		s.Log.Warn("check the restored data", "warning", text)
	}
	return r, nil
}

// restorePastDamage turns to earlier backups by itself, because from_archive cannot name one.
func (s *Service) restorePastDamage(ctx context.Context, a *archive.Archive, o restore.Options) (restore.Result, error) {
	for {
		r, err := restore.Run(ctx, a, o)
		damaged, ok := errors.AsType[*restore.BackupError](err)
		if !ok || damaged.Instead == "" {
			return r, err
		}
		s.Log.Warn("backup is damaged, restoring an earlier one", "backup", damaged.Backup, "instead", damaged.Instead, "error", damaged.Err)
		o.Backup = damaged.Instead
	}
}

// CheckSource checks that from_archive names an archive with a backup that the programs in binDir can restore.
func CheckSource(ctx context.Context, c config.FromArchive, binDir, osUser string) error {
	if c.URL == "" {
		return nil
	}
	a, _, err := openSource(ctx, c)
	if err != nil {
		return err
	}
	catalog, err := a.LoadFrom(ctx, archive.Start{})
	if err == nil && len(catalog.Ranges()) == 0 {
		catalog, err = a.Load(ctx, 0)
	}
	if err == nil && len(catalog.Ranges()) == 0 {
		err = fmt.Errorf("%w in %s", archive.ErrNoBackup, a.URL())
	}
	if err != nil {
		return err
	}
	_, newest, _ := summarize(catalog)
	_, err = localpg.Find(ctx, binDir, newest.Major(), osUser)
	return err
}
