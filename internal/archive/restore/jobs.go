package restore

import (
	"cmp"
	"context"
	"encoding/hex"
	"fmt"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

// This file keeps a restored server from doing the work of its source a second time.

// Statement is SQL for a superuser.
type Statement struct {
	Database     string `json:"database,omitempty"` // any, if empty
	SQL          string `json:"sql"`
	NeedsRestart bool   `json:"needs_restart,omitempty"`
}

// detachSQL disables the subscriptions, and prints the statements that undo it. They forget their
// slots too: otherwise DROP SUBSCRIPTION in the copy would drop the source's slot on the publisher.
const detachSQL = `SELECT encode(textsend(datname::text), 'hex') || ' ' || encode(textsend(` +
	`format('ALTER SUBSCRIPTION %I SET (slot_name = %L);', subname, subslotname) || ` +
	`CASE WHEN subenabled THEN format(' ALTER SUBSCRIPTION %I ENABLE;', subname) ELSE '' END), 'hex') AS resume ` +
	`FROM pg_subscription JOIN pg_database d ON d.oid = subdbid WHERE subslotname IS NOT NULL ORDER BY datname, subname
UPDATE pg_subscription SET subenabled = false, subslotname = NULL`

var resumeRow = regexp.MustCompile(`resume = "((?:[0-9a-f]{2})+) ((?:[0-9a-f]{2})+)"`)

// detachSubscriptions needs the limits under which the directory's prepared transactions fit.
func (j *job) detachSubscriptions(ctx context.Context, limits map[string]string) error {
	var settings []string
	for name, value := range limits {
		settings = append(settings, name+"="+value)
	}
	out, err := j.install.SingleUser(ctx, j.Dir, detachSQL, settings...)
	if err != nil {
		return fmt.Errorf("disable the subscriptions: %w\nA restore with --keep-jobs leaves them as they are", err)
	}
	for _, row := range resumeRow.FindAllStringSubmatch(out, -1) {
		database, _ := hex.DecodeString(row[1]) // the pattern has checked both
		sql, _ := hex.DecodeString(row[2])
		j.result.Resume = append(j.result.Resume, Statement{Database: string(database), SQL: string(sql)})
	}
	return nil
}

// schedulers are the libraries whose background workers run jobs, or call other servers.
var schedulers = []string{"pg_cron", "timescaledb", "pg_partman_bgw", "pg_task", "pg_net", "pglogical", "spock"}

const workersSetting = "max_worker_processes"

// pauseSchedulers leaves a server with a scheduler no background workers. The schedulers have no
// common switch, and pg_cron has none before version 1.6.
func (j *job) pauseSchedulers(configured map[string]string) error {
	userDecides := j.given(workersSetting) || j.given("cron.launch_active_jobs")
	if !j.PauseJobs || userDecides || !slices.ContainsFunc(splitList(configured["shared_preload_libraries"]), isScheduler) {
		return nil
	}
	j.result.Resume = append(j.result.Resume, Statement{NeedsRestart: true,
		SQL: fmt.Sprintf("ALTER SYSTEM SET %s = '%s';", workersSetting, cmp.Or(configured[workersSetting], "8"))})
	return j.overrideSettings(map[string]string{workersSetting: "0"})
}

func isScheduler(library string) bool {
	return slices.Contains(schedulers, strings.TrimSuffix(filepath.Base(library), ".so"))
}
