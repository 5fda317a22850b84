package fault

import (
	"time"

	"github.com/holdfast-db/holdfast/internal/lab/experiment"
	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/lab/result"
	"github.com/holdfast-db/holdfast/internal/lab/setup"
)

const (
	loadSeconds          = 5
	afterSeconds         = 5
	defaultResumeTimeout = 60 * time.Second
	stepTimeout          = 5 * time.Second
	sustainedWindow      = 10 * time.Second
)

// trial is one load and the strikes that it meets.
type trial struct {
	drill          drill
	env            experiment.Env
	cluster        setup.Cluster
	load           *experiment.Load
	injections     []*injection
	recoveryErr    error // why the setup did not come back
	writesStopped  bool  // no write came back
	rejoinErr      error // who did not come back, though writes are taken
	failoverErr    error // that nobody took over from a primary that was alive
	survivors      experiment.Survivors
	survivorsSaved bool          // what was found is on disk, at least from before the mending
	resumeTimeout  time.Duration // until writes come back; 0: defaultResumeTimeout
	events         []timelineEvent
	metrics        map[string]float64 // metrics of the drill's own
	earlyFailover  setup.Recovery     // that another member took over while a fault lasted
	failedHost     place.Host         // whose copy is to be read when it is back
}

// strike is one fault of a trial.
type injection struct {
	began, confirmed time.Time
	until            time.Time      // when what lasted ended, zero where nothing does
	recovered        setup.Recovery // to taking writes
	rejoined         setup.Recovery // of who was away
	rejoinBegan      time.Time
	rejoinTimed      bool // from rejoinBegan to back says how long that took
}

func (t *trial) current() *injection { return t.injections[len(t.injections)-1] }

func (t *trial) param(name string) float64 {
	v, _ := result.Number(t.env.Params[name])
	return v
}
