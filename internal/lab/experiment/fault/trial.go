package fault

import (
	"time"

	"github.com/holdfast-db/holdfast/internal/lab/experiment"
	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/lab/result"
	"github.com/holdfast-db/holdfast/internal/lab/setup"
)

const (
	loadSeconds     = 5
	afterSeconds    = 5
	writableAgain   = 60 * time.Second
	lookEvery       = 5 * time.Second
	sustainedWindow = 10 * time.Second
)

// trial is one load and the strikes that it meets.
type trial struct {
	drill    drill
	env      experiment.Env
	cluster  setup.Cluster
	load     *experiment.Load
	strikes  []*strike
	noStart  error // why the setup did not come back
	mute     bool  // no write came back
	notWhole error // who did not come back, though writes are taken
	notTaken error // that nobody took over from a primary that was alive
	found    experiment.Survivors
	kept     bool          // what was found is on disk, at least from before the mending
	patience time.Duration // until writes come back; 0: writableAgain
	spans    []span
	extra    map[string]float64 // metrics of the drill's own
	early    setup.Recovery     // that another member took over while a fault lasted
	lost     place.Host         // whose copy is to be read when it is back
}

// strike is one fault of a trial.
type strike struct {
	began, confirmed time.Time
	until            time.Time      // when what lasted ended, zero where nothing does
	recovered        setup.Recovery // to taking writes
	back             setup.Recovery // of who was away
	backBegan        time.Time
	timed            bool // from backBegan to back says how long that took
}

func (t *trial) now() *strike { return t.strikes[len(t.strikes)-1] }

func (t *trial) num(param string) float64 {
	v, _ := result.Number(t.env.Params[param])
	return v
}
