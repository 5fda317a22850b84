package result

import "fmt"

// The experiments that need an archive.
const (
	SiteLoss     = "site-loss"
	BucketOutage = "bucket-outage"
	Restore      = "restore"
)

// StandbyReads is the experiment that reads a SQLite standby.
const StandbyReads = "standby-reads"

// IsArchiveExperiment reports whether an experiment tests an archive.
func IsArchiveExperiment(name string) bool {
	return name == SiteLoss || name == BucketOutage || name == Restore
}

// Megabytes formats a size in bytes, with 2^20 bytes to the MB as in PostgreSQL.
func Megabytes(bytes float64) string { return Figure(bytes/(1<<20)) + " MB" }

// restoreClause summarises a restore group; it is empty for others.
func restoreClause(g *Group) string {
	if g.Experiment != Restore {
		return ""
	}
	if n := g.brokenCells(); n > 0 {
		return fmt.Sprintf("%d of %s failed%s", n, plural(len(g.Usable()), "restore", "restores"), quotedReason(g, Broken))
	}
	size, _ := g.Spread("database_bytes")
	backup, _ := g.Spread("backup_ms")
	restore, ok := g.Spread("restore_ms")
	if !ok {
		return ""
	}
	return fmt.Sprintf("backed up %s in %s and restored it in %s", Megabytes(size.Median), Duration(backup.Median), Duration(restore.Median))
}

// bucketOutageClause replaces the downtime of a bucket outage that writes survived; otherwise it is empty.
func bucketOutageClause(g *Group) string {
	slowest, ok := g.Spread("slowest_commit_ms")
	if g.Experiment != BucketOutage || !ok || g.Stopped() {
		return ""
	}
	text := "the slowest commit took " + Duration(slowest.Max)
	if n := len(g.Values("not_caught_up")); n > 0 {
		return text + "; " + g.inOf(n) + " the archive did not catch up"
	}
	catchUp, _ := g.Spread("catch_up_ms")
	return text + " and the archive caught up in " + Duration(catchUp.Median)
}
