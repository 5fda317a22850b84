package diagnose

import (
	"fmt"
	"slices"

	"github.com/holdfast-db/holdfast/internal/text/units"
)

// parallelFilesProbe adds the directories of parallel queries, which pg_ls_tmpdir leaves out. It needs a superuser's functions.
var parallelFilesProbe = probe{name: "temporary files of parallel queries", needs: []string{"pg_ls_dir"},
	sql: `SELECT jsonb_build_object('bytes', sum((pg_catalog.pg_stat_file(dir || '/' || file, true)).size))::text
 FROM (SELECT 'base/pgsql_tmp/' || name AS dir FROM pg_catalog.pg_ls_dir('base/pgsql_tmp', true, false) name WHERE name LIKE '%fileset' OFFSET 0) sets,
 pg_catalog.pg_ls_dir(dir, true, false) file`}

// spill describes the use of temporary files, or returns "". heavy means enough to affect
// the verdict. temp_bytes counts a file only after its query ends, so open files and
// sampled waits count too.
func (a *assessor) spill() (text string, heavy bool) {
	const lead = "queries spill to temporary files"
	written, _ := a.e.delta("pg_stat_database", nil, "temp_bytes")
	open, _ := a.e.End.Sum("temporary files", nil, "bytes")
	parallel, _ := a.e.End.Sum(parallelFilesProbe.name, nil, "bytes")
	open += parallel
	waiting := a.underWay("io:buffileread", "io:buffilewrite")
	heavy = written > 1e6*a.fullSpan() || waiting > 0.05*a.active.mean() || open >= 1e7 && !a.busy()
	switch {
	case written > 0 && written >= open:
		return fmt.Sprintf("%s (%s in %.0f s)", lead, units.Bytes(written), a.fullSpan()), heavy
	case open > 0:
		return fmt.Sprintf("%s (%s in use now)", lead, units.Bytes(open)), heavy
	case waiting > 0:
		return lead, heavy
	}
	return "", false
}

// spillVerdict puts heavy spilling into the verdicts that it can cause.
func (a *assessor) spillVerdict() {
	v := &a.d.Verdict
	if text, heavy := a.spill(); heavy && slices.Contains([]string{CauseCPUWork, CauseCPU, CauseWrites, CauseUnknown}, v.Cause) {
		a.also += " Also: " + text + "."
		v.Advice = "Raise work_mem for the queries that spill (log_temp_files lists them). " + v.Advice
	}
}
