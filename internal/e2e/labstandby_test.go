package e2e

import (
	"testing"

	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

func TestSQLiteStandbySurvivesAPowerCut(t *testing.T) {
	testenv.SkipUnlessLong(t)
	newSQLiteBench(t).wantNoSQLiteLoss(`
study: standby
setups: [{setup: holdfast-sqlite-standby-normal}]
experiments: [{experiment: power-off, bucket_ms: [30], writers: 4, seconds: 0.5, after: 0.5}]
`, 1)
}

// standbyFaults has 15 cells and 20 faults for each setup.
const standbyFaults = `
study: standby
setups: [{setup: holdfast-sqlite-standby}, {setup: holdfast-sqlite-standby-normal}]
experiments:
  - {experiment: power-off, <<: &load {writers: 4, seconds: 2, after: 0.5}, repeat_in_load: 4}
  - {experiment: host-lost, <<: *load, payload: 20000, rate: 300, repeat_in_load: 2}
  - {experiment: standby-power-off, <<: *load, repeat_in_load: 2}
  - {experiment: lose-standbys, <<: *load, standbys: [1], hold: 1}
  - {experiment: all-off, <<: *load}
  - {experiment: partition, <<: *load, hold: 1.5}
  - {experiment: partition, <<: *load, hold: 8, targets: [bucket]}
  - {experiment: freeze, <<: *load, hold: 1, promote: [true]}
  - {experiment: bucket-outage, <<: *load, rate: 300, hold: 8}
`

func TestSQLiteStandbyLosesNothingIn40Faults(t *testing.T) {
	testenv.SkipUnlessLong(t)
	b := newSQLiteBench(t)
	b.deadline = longDeadline
	b.wantNoSQLiteLoss(standbyFaults, 30)
}

// TestSQLiteWithoutWaitingIsCaughtLosing is the negative control.
func TestSQLiteWithoutWaitingIsCaughtLosing(t *testing.T) {
	wantControlCaught(t, "holdfast-sqlite-nowait")
}
