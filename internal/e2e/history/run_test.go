package history

import (
	"cmp"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/testutil/released"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// TestFixedHistory is part of `make test`. Its calm steps come first, so that their notifications
// have time to arrive.
func TestFixedHistory(t *testing.T) {
	replay(t, "migration+incremental-backup:restore switchover+bulk-load:failover power-cut/standby+bucket-outage/2:restore")
}

// tours have every operation at least once. Each lasts until it is told, if it can.
// The oldest and the newest PostgreSQL each have one tour with crashes and one with backups.
var tours = map[string]string{
	"work": `dump migration/2 bulk-load mass-delete prepared-transaction:restore standby-report query-storm new-database new-role
		object-setting tablespace alter-system:restore recycle-wal user-slot`,
	"planned": `start/pg13 switchover reboot/2 agent-restart rolling-restart config-set raise-limit:restore reinit cert-renew full-backup
		incremental-backup verify branch prune:restore`,
	"members":   "join:failover leave replace-host/standby import tablespace major-upgrade:restore",
	"rollbacks": "rollback:restore rollback/3:failover rollback/4+power-cut:restore rollback/13+power-cut/standby/3",
	"stops":     "fence/lasting fence-standbys forced-failover/2:restore cluster-stop/lasting",
	"crashes": `start/pg18 power-cut/5:restore power-cut-two power-cut-all:restore freeze/5 agent-freeze/5 agent-kill postgres-kill partition/15
		disk-hang/6 lose-disk:failover`,
	"mistakes": "kill-sessions promote-standby primary-limit:failover",
	"disks":    "full-disks/lasting full-disks/1+bucket-outage/2:restore full-disks+power-cut/5:failover",
	"hosts":    "power-cut/2/lasting power-cut-two/2/lasting freeze/standby/lasting partition/lasting",
	"settings": "read-only/2/lasting node-yaml-typo/2/lasting postgres-conf-typo/lasting unreadable-file/lasting",
	"sessions": "long-transaction/2/lasting many-connections/2/lasting vacuum-off/2/lasting",
	"archive": `start/pg18 bucket-outage/2/lasting:restore bucket-throttle/3:restore incremental-backup damage-object/5:restore
		damage-object:restore verify lose-tails/3:restore incremental-backup lose-full-backup:restore`,
	"stalls":   "bucket-stall/5:restore bucket-stall/lasting:restore",
	"pages":    "tablespace damage-page/1:restore damage-page/standby/2",
	"images":   "revert-host revert-all:restore second-writer second-writer/1:restore",
	"required": "start/required/pg13 fence-standbys power-cut/5:restore power-cut-two/5:failover power-cut-all switchover reinit",
	"five":     "start/5-members power-cut-two/lasting power-cut-two/5:failover partition/15 leave:restore",
}

func init() {
	for _, r := range released.Rolling() {
		tours["from-"+string(r)] = "upgrade-from-" + string(r) + ":failover incremental-backup:restore"
	}
}

func TestTours(t *testing.T) {
	testenv.SkipUnlessLong(t)
	var counted tally
	t.Cleanup(func() { t.Log(&counted) })
	for _, name := range slices.Sorted(maps.Keys(tours)) {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			counted.add(replay(t, tours[name]))
		})
	}
}

func TestToursHaveEveryOperation(t *testing.T) {
	missing := maps.Clone(operations)
	for _, text := range tours {
		for _, s := range mustParse(t, text).steps {
			for _, a := range s.actions {
				delete(missing, a.op.name)
			}
		}
	}
	for name := range missing {
		t.Errorf("no tour has %s", name)
	}
}

func mustParse(t *testing.T, text string) scenario {
	t.Helper()
	s, err := parseScenario(text)
	if err != nil {
		t.Fatal(err)
	}
	return s
}

// replay plays a scenario that must pass, and logs and returns its excuses.
func replay(t *testing.T, text string) []excuse {
	result := play(t, program{}, mustParse(t, text))
	if result.failure != nil {
		t.Error(result.failure)
	}
	var counted tally
	counted.add(result.excused)
	t.Log(&counted)
	return result.excused
}

const historyLength = 10

// TestHistories replays HOLDFAST_HISTORY_STEPS. Otherwise it draws histories for HOLDFAST_HISTORY_MINUTES,
// and at least one, from HOLDFAST_HISTORY_SEED or a new seed on.
func TestHistories(t *testing.T) {
	asked := cmp.Or(os.Getenv("HOLDFAST_HISTORY_STEPS"), os.Getenv("HOLDFAST_HISTORY_MINUTES"), os.Getenv("HOLDFAST_HISTORY_SEED")) != ""
	if !asked && !testenv.Soak() {
		testenv.SkipFor(t, testenv.LongSuite, "draws new seeds: run `make history` or `make soak`")
	}
	if text := os.Getenv("HOLDFAST_HISTORY_STEPS"); text != "" {
		replay(t, text)
		return
	}
	skipWithoutLab(t)
	number := func(name string, otherwise uint64) uint64 {
		n, err := strconv.ParseUint(cmp.Or(os.Getenv(name), fmt.Sprint(otherwise)), 10, 64)
		if err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		return n
	}
	r := report{began: time.Now()}
	end := r.began.Add(time.Duration(number("HOLDFAST_HISTORY_MINUTES", 0)) * time.Minute)
	for seed := number("HOLDFAST_HISTORY_SEED", rand.Uint64N(1e9)); ; seed++ {
		t.Run(fmt.Sprint("seed-", seed), func(t *testing.T) {
			drawn := generate(seed, historyLength)
			result := play(t, program{}, drawn)
			r.add(seed, drawn.through(result.passed), result)
			if result.failure != nil {
				t.Errorf("seed %d: %v", seed, result.failure)
			}
		})
		if time.Now().After(end) {
			break
		}
	}
	r.print(t)
}
