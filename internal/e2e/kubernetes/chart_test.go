package kubernetes_test

import (
	"testing"

	"github.com/holdfast-db/holdfast/internal/lab/result"
	"github.com/holdfast-db/holdfast/internal/testutil/kubetest"
)

func TestHoldfastChart(t *testing.T) {
	l := newLab(t)
	l.start(`
setups: [{setup: holdfast-chart}]
experiments:
  - {experiment: commit, clients: [1], seconds: 2, scale: 1}
  - {experiment: commit, clients: [1], seconds: 2, scale: 1, via: tcp}
  - {experiment: power-off, rate: 100, after: 2}
  - {experiment: pod-delete, rate: 100, after: 2}
  - {experiment: lose-standbys, targets: [postgres], rate: 100, hold: 14, after: 2}
`, "--holdfast-image", l.HoldfastImage(kubetest.Postgres))
	assertTimeline(t, cell(t, l.finish(), "power-off", nil), result.EventPromoted, result.EventPowerOn, result.EventRejoined)
}
