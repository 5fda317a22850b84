package fault

import (
	"io"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/lab/experiment"
	"github.com/holdfast-db/holdfast/internal/lab/history"
	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/lab/setup"
)

// spec is what a study that says no more asks for.
func spec(t *testing.T, yaml string) config.Experiment {
	t.Helper()
	s, err := config.ParseStudy("x", []byte("study: x\nsetups: [{setup: pg-any1}]\nexperiments: [{"+yaml+"}]\n"))
	if err != nil {
		t.Fatal(err)
	}
	return s.Experiments[0]
}

// TestGroups: which faults fit how many hosts, and what they stand under in
// run.json. Those of power-off are what earlier runs have.
func TestGroups(t *testing.T) {
	for _, c := range []struct {
		yaml   string
		hosts  int
		want   int
		fault  string            // of the last group
		params experiment.Params // which the last group has, among others
		heals  time.Duration
	}{
		{"experiment: power-off", 3, 1, "host-power", experiment.Params{"lag_ms": 0, "seconds": 5.0, "after_s": 5.0, "writers": 4, "rate": 0.0, "payload_bytes": 64}, 0},
		{"experiment: power-off, lag_ms: [0, 1500]", 1, 1, "host-power", experiment.Params{"lag_ms": 0}, 0},
		{"experiment: power-off, lag_ms: [0, 1500], repeat_in_load: 3", 3, 2, "host-power", experiment.Params{"lag_ms": 1500, "repeat_in_load": 3}, 0},
		{"experiment: host-lost, reads: 0.1", 1, 1, "host-lost", experiment.Params{"reads": 0.1}, 0},
		{"experiment: restart", 1, 1, "restart", nil, 0},
		{"experiment: standby-power-off", 1, 0, "", nil, 0},
		{"experiment: standby-power-off", 2, 1, "standby-power", nil, 0},
		{"experiment: lose-standbys", 1, 0, "", nil, 0},
		{"experiment: lose-standbys", 2, 1, "standby-power", experiment.Params{"standbys": 1, "hold_s": 3.0}, 0},
		{"experiment: lose-standbys", 3, 2, "standby-power", experiment.Params{"standbys": 2}, 0},
		{"experiment: all-off", 1, 1, "all-power", nil, 0},
		{"experiment: all-off", 3, 2, "all-power", experiment.Params{"order": "seeded"}, 0},
		{"experiment: freeze", 1, 1, "freeze", experiment.Params{"promote": false}, 0},
		{"experiment: freeze, hold: 7", 3, 2, "freeze", experiment.Params{"promote": true, "hold_s": 7.0}, 0},
		{"experiment: partition", 1, 3, "partition", experiment.Params{"ways": "to-primary", "promote": false, "drivers": 2}, 0},
		{"experiment: partition, promote: [false]", 3, 3, "partition", experiment.Params{"promote": false, "drivers": 1}, 0},
		{"experiment: partition, ways: [both], repeat_in_load: 2", 3, 2, "partition", experiment.Params{"promote": true, "drivers": 2}, 0},
		{"experiment: restart", 3, 0, "", nil, time.Second},
		{"experiment: freeze, targets: [host, agent]", 3, 2, "freeze", experiment.Params{"promote": true}, 0},
		{"experiment: freeze, targets: [host, agent]", 3, 4, "freeze", experiment.Params{"promote": true, "target": "agent", "heals_s": 30.0}, 30 * time.Second},
		{"experiment: partition, targets: [standby]", 2, 0, "", nil, 0},
		{"experiment: partition, targets: [primary, standby]", 3, 7, "standby-partition", experiment.Params{"target": "standby", "drivers": 1}, 0},
		{"experiment: lose-standbys, targets: [postgres]", 3, 0, "", nil, 0},
		{"experiment: lose-standbys, targets: [host, postgres]", 3, 4, "standby-postgres", experiment.Params{"standbys": 2, "target": "postgres"}, time.Second},
		{"experiment: postgres-kill", 1, 1, "postgres-kill", nil, 0},
		{"experiment: double-failure", 2, 0, "", nil, 0},
		{"experiment: double-failure, targets: [standby, successor]", 3, 2, "double-failure", experiment.Params{"target": "successor"}, 0},
		{"experiment: disk-full", 1, 1, "disk-full", experiment.Params{"hold_s": 3.0}, 0},
		{"experiment: disk-hang", 1, 1, "disk-hang", nil, 0},
		{"experiment: switchover", 3, 0, "", nil, 0},
		{"experiment: switchover", 3, 1, "switchover", nil, time.Second},
		{"experiment: cancel-storm", 1, 0, "", nil, 0},
		{"experiment: cancel-storm", 3, 1, "cancel-storm", nil, 0},
		{"experiment: nemesis", 3, 0, "", nil, 0},
		{"experiment: nemesis", 3, 1, "nemesis", experiment.Params{"hold_s": 60.0}, 2 * time.Second},
	} {
		s := spec(t, c.yaml)
		all := Experiments()
		e := all[slices.IndexFunc(all, func(e experiment.Experiment) bool { return e.Name() == s.Experiment })]
		gs := e.Groups(s, setup.Kind{Hosts: c.hosts, Standbys: c.hosts - 1, Heals: c.heals})
		if len(gs) != c.want {
			t.Errorf("%s on %d hosts: %d groups, want %d", c.yaml, c.hosts, len(gs), c.want)
			continue
		}
		if len(gs) == 0 {
			continue
		}
		last := gs[len(gs)-1]
		for k, v := range c.params {
			if last[k] != v {
				t.Errorf("%s on %d hosts: %s is %v, want %v", c.yaml, c.hosts, k, last[k], v)
			}
		}
		if f := e.(drill).fault(last); f.Kind() != c.fault {
			t.Errorf("%s: fault %s, want %s", c.yaml, f.Kind(), c.fault)
		} else if _, again := last["repeat_in_load"]; again && f.TakesOverLiving() {
			t.Errorf("%s: the primary is beside the second driver once only", c.yaml)
		}
		if d := e.Estimate(s, last); d < 5*time.Second || d > 10*time.Minute {
			t.Errorf("%s: estimated at %s", c.yaml, d)
		}
	}
	// Nothing that was not asked for: groups of older runs stay the same.
	if p := powerOff().Groups(spec(t, "experiment: power-off"), setup.Kind{Hosts: 3})[0]; len(p) != 6 {
		t.Errorf("power-off has the params %v", p)
	}
}

// tape is a history that is not in a file.
type tape struct{ events []history.Event }

func (r *tape) Next(e *history.Event) error {
	if len(r.events) == 0 {
		return io.EOF
	}
	*e, r.events = r.events[0], r.events[1:]
	return nil
}

func (r *tape) write(id uint64, sent, at time.Duration, o history.Outcome) {
	r.events = append(r.events, history.Event{Kind: history.KindIntent, ID: id, At: sent}, history.Event{Kind: history.KindOutcome, ID: id, At: at, Outcome: o})
}

// TestCountAcks: acks count for the fault that their write was sent after, and only
// those of the driver on the client's host say that writes work again.
func TestCountAcks(t *testing.T) {
	var r tape
	r.write(1, 5, 12, history.Acked) // sent before the first fault
	r.write(experiment.BesideIDs, 11, 12, history.Acked)
	r.write(2, 13, 14, history.Unknown)
	r.write(3, 15, 18, history.Acked)
	r.write(4, 19, 25, history.Acked) // acked after the first fault has ended
	r.write(5, 31, 35, history.Acked)
	seen, err := countAcks(&r, []window{{10, 20}, {30, -1}, {40, 50}})
	if err != nil {
		t.Fatal(err)
	}
	want := []windowAcks{{firstAck: 18, outside: 1, beside: 1}, {firstAck: 35}, {firstAck: -1}}
	if !slices.Equal(seen, want) {
		t.Errorf("%+v, want %+v", seen, want)
	}
}

// named is a host of which only the name matters.
type named struct {
	place.Host
	name string
}

func (n named) Name() string { return n.name }

// TestPowerOnOrder: every order of hosts comes up, and the stalest is first where
// that is asked for.
func TestPowerOnOrder(t *testing.T) {
	all := []place.Host{named{name: "a"}, named{name: "b"}, named{name: "c"}}
	count := func(order string) map[string]int {
		seen := map[string]int{}
		for seed := range uint64(200) {
			hs := powerOnOrder(order, seed, all, all[2])
			if again := powerOnOrder(order, seed, all, all[2]); hostNames(hs) != hostNames(again) {
				t.Fatalf("seed %d: %s and %s", seed, hostNames(hs), hostNames(again))
			}
			seen[hostNames(hs)]++
		}
		return seen
	}
	if seen := count(seeded); len(seen) != 6 {
		t.Errorf("orders %v, want all six", seen)
	}
	if seen := count(stalestFirst); len(seen) != 2 || seen["c, a, b"] == 0 || seen["c, b, a"] == 0 {
		t.Errorf("with the stalest first: %v", seen)
	}
}

func mkdir(t *testing.T, dir, name string) string {
	t.Helper()
	path := filepath.Join(dir, name)
	if err := os.Mkdir(path, 0o755); err != nil {
		t.Fatal(err)
	}
	return path
}

// TestInstanceVolume: a power cut takes an instance store's data with it, so it
// is held against the promise for a lost host.
func TestInstanceVolume(t *testing.T) {
	for volume, want := range map[place.VolumeKind]setup.Fault{place.HostBound: setup.HostPower, place.Instance: setup.HostLost} {
		tr := &trial{drill: powerOff(), env: experiment.Env{Volume: volume}}
		if got := tr.fault(); got != want {
			t.Errorf("a power cut with a volume that is %s is %s, want %s", volume, got, want)
		}
	}
}

func TestRequires(t *testing.T) {
	for _, c := range []struct {
		d    drill
		p    experiment.Params
		want []place.Capability
	}{
		{powerOff(), experiment.Params{"lag_ms": 0}, []place.Capability{place.CanFault, place.CanPower}},
		{powerOff(), experiment.Params{"lag_ms": 9}, []place.Capability{place.CanFault, place.CanPower, place.CanPartition}},
		{freeze(), nil, []place.Capability{place.CanFault, place.CanFreeze}},
		{loseStandbys(), experiment.Params{"target": targetPostgres}, []place.Capability{place.CanFault}},
	} {
		if got := c.d.Requires(config.Experiment{}, c.p); !slices.Equal(got, c.want) {
			t.Errorf("%s %v requires %q, want %q", c.d.name, c.p, got, c.want)
		}
	}
}
