package conversion

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/instance/diskspace"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgupgrade"
	"github.com/holdfast-db/holdfast/internal/node/instance/staging"
	"github.com/holdfast-db/holdfast/internal/sys/fileops"
)

// rehearse upgrades a copy of the primary's schema, exactly as Run would upgrade the real directory.
func (c *Conversion) rehearse(ctx context.Context, superuser *pgx.ConnConfig, check *api.UpgradeVerdict) {
	defer func() { addProblem(check, c.old.staging.DiscardRehearsal()) }()
	job, files, err := c.copySchema(ctx, superuser)
	for tries := 1; errors.Is(err, pgupgrade.ErrSchemaChanged) && tries < 3; tries++ {
		job, files, err = c.copySchema(ctx, superuser)
	}
	if err != nil {
		addProblem(check, fmt.Errorf("cannot copy the schema for a rehearsal: %w", err))
		return
	}
	job.Note = func(text string) { check.Warnings = append(check.Warnings, text) }
	began := time.Now()
	if addProblem(check, job.Upgrade(ctx)) {
		return
	}
	resorts, err := job.Finish(ctx)
	if joined, ok := err.(interface{ Unwrap() []error }); ok { //nolint:errorlint // each is a problem of its own
		for _, err := range joined.Unwrap() {
			addProblem(check, err)
		}
		return
	} else if addProblem(check, err) {
		return
	}
	c.copies = len(resorts) > 0
	check.Rehearsed = &api.Rehearsed{Seconds: time.Since(began).Seconds(), Files: files, CatalogBytes: c.from.CatalogSize, Copies: c.copies}
	for _, r := range resorts {
		check.Rehearsed.Notes = append(check.Rehearsed.Notes, describeResort(r))
		bytes, err := r.Bytes(ctx, superuser)
		addProblem(check, err)
		check.Rehearsed.ReindexBytes += bytes
	}
	if c.copies {
		addProblem(check, c.checkCopySpace())
	}
}

func (c *Conversion) copySchema(ctx context.Context, superuser *pgx.ConnConfig) (job pgupgrade.Job, files int, err error) {
	old := c.old
	fromDir, toDir := old.staging.RehearsalDirs()
	from, to := old.Sibling(fromDir, old.BinDir, old.Major), old.Sibling(toDir, c.next.BinDir, c.next.Major)
	if err := old.staging.DiscardRehearsal(); err != nil {
		return job, 0, err
	}
	if err := old.MakeDir(old.staging.RehearsalDir(), 0o700); err != nil {
		return job, 0, err
	}
	if err := old.MakeDir(fromDir, 0o700); err != nil {
		return job, 0, err
	}
	job, err = c.job(from, to)
	if err != nil {
		return job, 0, err
	}
	if err = c.carryConfig(from); err != nil {
		return job, 0, err
	}
	job.Rehearsal = true
	initialized := make(chan error)
	go func() { initialized <- c.initdb(ctx, to) }()
	files, err = job.CopySchema(ctx, old.DataDir, superuser)
	return job, files, cmp.Or(err, <-initialized)
}

func describeResort(r pgupgrade.Resort) string {
	var changes, indexes, partitions []string
	for _, u := range r.Collations {
		if u.Recorded == u.Actual {
			changes = append(changes, u.String()+" folds case differently")
		} else {
			changes = append(changes, fmt.Sprintf("%s changes from version %s to %s", u, cmp.Or(u.Recorded, "unknown"), u.Actual))
		}
	}
	for _, d := range r.Dependents {
		if d.Bound == "" {
			indexes = append(indexes, d.Name)
		} else {
			partitions = append(partitions, d.Name)
		}
	}
	if len(changes) == 0 {
		changes = []string{"in database " + r.Database + ", text search, Unicode functions and your own functions may give other results"}
	}
	notes := []string{someOf(changes)}
	if len(indexes) > 0 {
		notes = append(notes, "The upgrade rebuilds these indexes before it admits clients, and rolls back if a row no longer fits: "+someOf(indexes))
	}
	if len(partitions) > 0 {
		notes = append(notes, "It rolls back if rows no longer belong in these partitions: "+someOf(partitions))
	}
	return strings.Join(notes, ". ")
}

// checkCopySpace requires room for a second copy of the data on each file system.
func (c *Conversion) checkCopySpace() error {
	data := c.old.DataDir
	needs := map[uint64]int64{} // by device
	for _, dir := range append([]string{filepath.Join(data, "base")}, staging.TablespaceCopies(data, c.old.Major)...) {
		dir = fileops.ResolveSymlinks(dir)
		var st syscall.Stat_t
		free, err := diskspace.FreeFor(dir)
		if err = cmp.Or(err, syscall.Stat(dir, &st)); err != nil {
			return err
		}
		needs[st.Dev] += diskspace.TreeSize(dir)
		if need := needs[st.Dev] + needs[st.Dev]/4 + 256<<20; free < need { // also for sorting, and for the new indexes
			return fmt.Errorf("to rebuild indexes, the upgrade copies the data. That needs %d MB beside %s, and %d MB are free: "+
				"free disk space, or drop the indexes that the notes name and create them again afterwards", need>>20, dir, free>>20)
		}
	}
	return nil
}
