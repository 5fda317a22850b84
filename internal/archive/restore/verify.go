package restore

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/archive/archiveapi"
	"github.com/holdfast-db/holdfast/internal/postgres/localpg"
	"github.com/holdfast-db/holdfast/internal/postgres/pgsession"
)

// VerifyOptions configures Verify.
type VerifyOptions struct {
	// Options.Dir is where the scratch copy goes; default /var/tmp.
	// Options.Backup limits all checks to that backup's chain and the WAL after it.
	// Targets and tablespace locations are ignored.
	Options
	ChecksumsOnly bool // read every object, but restore nothing
}

// ErrNotRecorded comes with a valid result that could not be stored, as with
// read-only credentials.
var ErrNotRecorded = errors.New("the result was not recorded in the archive")

// errCheckFailed marks a check that ran and found a fault.
var errCheckFailed = errors.New("check failed")

// Verify reads every backup and the WAL, then restores the newest backup to
// scratch space, checks it, and records the result in the archive.
//
// A fault in the archive is a result that is not OK. Any error other than
// ErrNotRecorded means that there is no verdict.
func Verify(ctx context.Context, a *archive.Archive, o VerifyOptions) (archive.Verification, error) {
	v := &verifier{VerifyOptions: o, archive: a, result: archive.Verification{Time: time.Now().UTC()}}
	r := &v.result
	ctx = o.Progress.WaitOutOutages(ctx, o.Wait)
	err := v.run(ctx)
	if d, ok := errors.AsType[*archive.DamageError](err); ok {
		r.Damage = append(r.Damage, d)
	} else if errors.Is(err, ErrRecovery) || errors.Is(err, errCheckFailed) {
		r.Failure = err.Error()
	} else if err != nil && len(r.Damage) == 0 {
		return *r, err
	}
	if len(r.Damage) > 0 {
		if gone, _ := a.PrunedSince(ctx, v.backups); len(gone) > 0 { // after an error, the damage stands
			return Verify(ctx, a, o)
		}
	}
	r.OK, r.Seconds = len(r.Damage) == 0 && r.Failure == "", time.Since(r.Time).Seconds()
	if ctx.Err() != nil {
		return *r, ctx.Err()
	}
	if err := v.record(ctx); err != nil {
		return *r, fmt.Errorf("%w: %w", ErrNotRecorded, err)
	}
	return *r, nil
}

type verifier struct {
	VerifyOptions
	archive  *archive.Archive
	catalog  *archive.Catalog
	backups  []archive.Backup // whose objects are checked
	restored bool
	result   archive.Verification
}

func (v *verifier) run(ctx context.Context) (err error) {
	if err := checkSettings(v.Settings); err != nil {
		return err
	}
	if v.Backup == "" {
		v.catalog, err = v.archive.Load(ctx, v.Timeline)
	} else {
		v.catalog, err = v.archive.LoadFrom(ctx, archive.Start{Backup: v.Backup, Timeline: v.Timeline})
	}
	if err != nil {
		return err
	}
	b, err := v.chooseBackups()
	if err != nil {
		return err
	}
	v.result.Backup, v.result.Suspect = b.ID, b.Suspect
	if v.result.Damage, err = v.archive.Check(ctx, v.catalog, v.backups, v.jobs(), v.Progress); err != nil {
		return err
	}
	if len(v.result.Damage) == 0 {
		v.pass("checksums")
	}
	if v.ChecksumsOnly || len(v.damageOf(b)) > 0 {
		return nil
	}
	err = v.trialRestore(ctx, b)
	v.restored = err == nil
	return err
}

// chooseBackups sets v.backups and returns the one to restore.
func (v *verifier) chooseBackups() (archive.Backup, error) {
	if v.Backup != "" {
		b, err := v.catalog.Backup(v.Backup)
		v.backups = []archive.Backup{b}
		return b, err
	}
	v.backups = v.catalog.Backups
	for i, b := range slices.Backward(v.backups) {
		if b.Damage != nil || v.catalog.OnTimeline(b) || i == 0 {
			return b, nil
		}
	}
	return archive.Backup{}, errNoBackups
}

func (v *verifier) pass(check string) { v.result.Passed = append(v.result.Passed, check) }
func (v *verifier) skip(why string)   { v.result.Skipped = append(v.result.Skipped, why) }

func (v *verifier) damageOf(b archive.Backup) []*archive.DamageError {
	return slices.DeleteFunc(slices.Clone(v.result.Damage), func(d *archive.DamageError) bool { return !v.catalog.Needs(b, d.Key) })
}

// record stores a failure for each backup that a fault affects, and a success
// only for one that was restored.
func (v *verifier) record(ctx context.Context) (err error) {
	for _, b := range v.backups {
		r := archive.Verification{Backup: b.ID, Time: v.result.Time}
		if b.ID == v.result.Backup {
			r = v.result
			r.OK = v.restored
		}
		r.Damage = v.damageOf(b)
		if r.OK || len(r.Damage) > 0 || r.Failure != "" {
			err = errors.Join(err, v.archive.PutVerification(ctx, r))
		} else if b.Verification != nil && len(b.Verification.Damage) > 0 { // repaired since
			err = errors.Join(err, v.archive.DeleteVerification(ctx, b.ID))
		}
	}
	if v.Backup != "" && len(v.backups) > 0 {
		err = errors.Join(err, v.recordAncestors(ctx, v.backups[0]))
	}
	return err
}

// recordAncestors does the same for faults in the files of b's ancestors. Their WAL was not checked.
func (v *verifier) recordAncestors(ctx context.Context, b archive.Backup) (err error) {
	for _, ancestor := range b.Chain()[1:] {
		elsewhere := func(d *archive.DamageError) bool { return !ancestor.Owns(d.Key) }
		r := archive.Verification{Backup: ancestor.ID, Time: v.result.Time, Damage: slices.DeleteFunc(slices.Clone(v.result.Damage), elsewhere)}
		switch was := ancestor.Verification; {
		case len(ancestor.Files) == 0: // it is gone
		case len(r.Damage) > 0:
			err = errors.Join(err, v.archive.PutVerification(ctx, r))
		case was != nil && len(was.Damage) > 0 && !slices.ContainsFunc(was.Damage, elsewhere):
			err = errors.Join(err, v.archive.DeleteVerification(ctx, ancestor.ID))
		}
	}
	return err
}

func (v *verifier) trialRestore(ctx context.Context, b archive.Backup) (err error) {
	o := v.Options
	end, _ := v.catalog.WAL.Reach(b.BeginLSN)
	if end < v.catalog.WAL.End {
		v.skip(fmt.Sprintf("replay after %s: the archive has a gap there", end))
	}
	o.Backup, o.Target, o.Tablespaces, o.TablespacePrefix = b.ID, archiveapi.Target{LSN: end}, nil, ""
	o.Dir = filepath.Join(cmp.Or(o.Dir, "/var/tmp"), "holdfast-verify-"+rand.Text()[:8], "data")
	j, err := newJob(ctx, v.archive, v.catalog, o)
	if err != nil {
		return err
	}
	defer j.close()
	defer func() { err = errors.Join(err, j.rollBack()) }()
	verifyBackup := func(ctx context.Context) error { return v.verifyBackup(ctx, j) }
	if err := run(ctx, j.claim, j.extract, j.completeDirs, verifyBackup, j.recover); err != nil {
		return err
	}
	v.pass("replay")
	v.result.EndLSN = j.result.EndLSN
	return v.checkContents(ctx, j)
}

// runCheck runs a program that exits with faultCode when it finds a fault.
func (v *verifier) runCheck(cmd *exec.Cmd, faultCode int) error {
	name := filepath.Base(cmd.Path)
	v.Progress.Report("running "+name, 0, 0)
	_, err := localpg.Output(cmd)
	if err == nil {
		v.pass(name)
	} else if cmd.ProcessState.ExitCode() == faultCode {
		return fmt.Errorf("%w: %w", errCheckFailed, err)
	}
	return err
}

func (v *verifier) verifyBackup(ctx context.Context, j *job) error {
	const manifest = workDir + "/" + archive.ManifestName
	i := slices.IndexFunc(j.backup.Files, func(f archive.File) bool { return f.Name() == archive.ManifestName })
	if i < 0 {
		v.skip("pg_verifybackup: barman's backups have no manifest")
		return nil
	}
	out, err := j.data.Create(manifest)
	if err != nil {
		return err
	}
	err = v.archive.Read(ctx, j.backup.Files[i], func(r io.Reader) error { _, err := io.Copy(out, r); return err })
	if err = cmp.Or(err, out.Close()); err != nil {
		return err
	}
	if err := j.install.Chown(j.data, manifest); err != nil {
		return err
	}
	return v.runCheck(j.install.Command(ctx, j.Dir, "pg_verifybackup", "--no-parse-wal", "--ignore", workDir, "--manifest-path", manifest, "."), 1)
}

// checkContents starts the restored server, and checks its tables and indexes.
func (v *verifier) checkContents(ctx context.Context, j *job) error {
	role := "verify_" + strings.ToLower(rand.Text())
	if err := j.openToChecks(ctx, role); err != nil {
		return err
	}
	server, err := j.install.Start(ctx, j.Dir, "fsync=off")
	if err != nil {
		return err
	}
	defer server.Kill()
	if err := server.AwaitReady(); err != nil {
		return err
	}
	settings := pgsession.Superuser(j.backup.Major())
	login, err := server.Login(role, "template1", settings)
	if err != nil {
		return err
	}
	if err := v.checkHoles(ctx, j.Dir, login); err != nil {
		return err
	}
	if j.backup.Major() < 14 {
		v.skip("pg_amcheck: needs PostgreSQL 14 or later")
		return nil
	}
	cmd := j.install.Command(ctx, j.Dir, "pg_amcheck", "--all", "--install-missing", "--jobs", strconv.Itoa(j.jobs()), "-h", server.SocketDir, "-p", "5432", "-U", role)
	cmd.Env = append(cmd.Env, "PGOPTIONS="+settings.Options())
	if err = v.runCheck(cmd, 2); err != nil {
		server.Kill()
		if server.Starved() {
			return errors.New("pg_amcheck did not finish: its server ran out of disk space or memory")
		}
	}
	return err
}

// openToChecks removes from a stopped scratch copy what would keep the checks out, or make them wait.
func (j *job) openToChecks(ctx context.Context, role string) error {
	// After a clean stop, a prepared transaction without its file counts as aborted, and holds no locks.
	prepared, err := fs.Glob(j.data.FS(), "pg_twophase/*")
	if err != nil {
		return fmt.Errorf("list the prepared transactions: %w", err)
	}
	for _, file := range prepared {
		if err := j.data.Remove(file); err != nil {
			return fmt.Errorf("roll back a prepared transaction: %w", err)
		}
	}
	_, err = j.install.SingleUser(ctx, j.Dir, "CREATE ROLE "+role+" SUPERUSER LOGIN\n"+
		"UPDATE pg_database SET datallowconn = true WHERE NOT datallowconn AND datname <> 'template0'")
	return err
}
