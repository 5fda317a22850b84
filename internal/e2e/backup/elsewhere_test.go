package backup

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/archive/branch"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/ledger"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// archiveAlarms returns the alarms of all members that are about the archive or the backups.
func archiveAlarms(s api.Status) (alarms []string) {
	for _, m := range s.Members {
		for _, kind := range slices.Sorted(maps.Keys(m.Alarms)) {
			if strings.HasPrefix(string(kind), "archive-") || strings.HasPrefix(string(kind), "backup-") {
				alarms = append(alarms, fmt.Sprintf("%s on %s: %s", kind, m.Node, m.Alarms[kind]))
			}
		}
	}
	return alarms
}

func (c fixture) awaitNoAlarm() api.Status {
	c.t.Helper()
	return c.Await("an archive without alarms", func(s api.Status) bool {
		return s.Archive.LagSeconds != nil && s.Archive.Unrestorable == "" && len(archiveAlarms(s)) == 0
	})
}

// awaitAlarmText waits for an alarm about the archive that contains text, also in a stopped cluster.
func (c fixture) awaitAlarmText(text string) {
	c.t.Helper()
	c.Await("an alarm with "+text, func(s api.Status) bool { return strings.Contains(strings.Join(archiveAlarms(s), "\n"), text) })
}

// fact is a query that returns true in the application's database.
type fact string

func hasWrites(acks ledger.Acks) fact {
	ids := []string{}
	for _, a := range acks {
		ids = append(ids, fmt.Sprint(a.ID))
	}
	return fact(fmt.Sprintf("SELECT count(*) = %d FROM public.ledger WHERE id = ANY('{%s}')", len(ids), strings.Join(ids, ",")))
}

// restoreElsewhere restores as a host does that is no member, so no agent helps. It returns an
// error if that fails, or if a fact does not hold.
func (c fixture) restoreElsewhere(from []string, facts ...fact) error {
	run := func(args ...string) ([]byte, error) {
		var stderr strings.Builder
		cmd := exec.CommandContext(context.Background(), c.Binary, append(args, "--dir", filepath.Join(c.Dir, "elsewhere"))...)
		cmd.Stderr, cmd.Env = &stderr, append(os.Environ(), "HOLDFAST_CONFIG="+os.DevNull)
		out, err := cmd.Output()
		if err != nil {
			err = fmt.Errorf("%w: %s", err, &stderr)
		}
		return out, err
	}
	out, err := run(append([]string{"branch", "create", "check", "--json", "--pg-bin", c.BinDir, "--port", fmt.Sprint(testenv.Port(c.t))}, from...)...)
	if err != nil {
		return err
	}
	defer func() { _, err := run("branch", "drop", "check"); c.must(err) }()
	var b branch.Branch
	c.must(json.Unmarshal(out, &b))
	cfg, err := pgx.ParseConfig(b.DSN)
	c.must(err)
	cfg.Database = clustertest.AppUser
	conn, err := pgx.ConnectConfig(c.t.Context(), cfg)
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close(context.Background()) }()
	for _, f := range facts {
		var holds bool
		if err := conn.QueryRow(c.t.Context(), string(f)).Scan(&holds); err != nil || !holds {
			return fmt.Errorf("after a restore of backup %s up to %s, this does not hold (%v): %.150s", b.Backup, b.LastCommit, err, f)
		}
	}
	return nil
}

// ownDisk makes a node see its own directory "disk" at path, as if it were a host with a disk
// mounted there. It reports false without the right to mount.
func (c fixture) ownDisk(n *clustertest.Node, path string) bool {
	disk := filepath.Join(n.Dir(), "disk")
	for _, dir := range []string{disk, path} {
		c.must(os.MkdirAll(dir, 0o755))
	}
	prefix := []string{"unshare", "--mount", "sh", "-c", `mount --bind "$0" "$1" && shift && exec "$@"`, disk, path}
	if exec.CommandContext(c.t.Context(), prefix[0], append(prefix[1:], "true")...).Run() != nil {
		return false
	}
	n.Wrapper = prefix
	return true
}

// mkdirForPostgres creates an empty directory with the owner and mode of n's own.
func (c fixture) mkdirForPostgres(n *clustertest.Node, dir string) {
	c.must(exec.CommandContext(c.t.Context(), "cp", "-a", filepath.Join(n.DataDir(), "pg_notify"), dir).Run())
}

// newPatientCluster is newCluster with timeouts that a busy machine does not trip.
func newPatientCluster(t *testing.T, o clustertest.Options) fixture {
	o.InitFlags = append(o.InitFlags, "--profile", "patient")
	return newCluster(t, o)
}
