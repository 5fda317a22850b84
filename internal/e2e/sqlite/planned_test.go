package sqlite

import (
	"maps"
	"math/rand/v2"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/testutil/released"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// lastWithoutSeal is the last release whose standbys and stopped primaries accept writes.
const lastWithoutSeal = released.Fifth

// primaryFirst returns the hosts, beginning with the primary.
func (f *fleet) primaryFirst() []*host {
	i := slices.Index(f.hosts, f.primary(nil))
	return slices.Concat(f.hosts[i:], f.hosts[:i])
}

func reversed(hosts []*host) []*host {
	hosts = slices.Clone(hosts)
	slices.Reverse(hosts)
	return hosts
}

func stopInOrder(hosts []*host) {
	for _, h := range hosts {
		h.stop()
	}
}

func stopAtOnce(hosts []*host) {
	for _, h := range hosts {
		h.check(h.cmd.Process.Signal(syscall.SIGTERM))
	}
	for _, h := range hosts {
		h.exits(0, "")
	}
}

// downtime lets the writers of stopped hosts try several times.
func (y *history) downtime() {
	y.Helper()
	began := time.Now()
	for _, h := range y.hosts {
		y.useIdleConnection(h)
		y.await("the cron job of a stopped host", func() bool {
			attempts := slices.DeleteFunc(y.foreignAttempts(began), func(a attempt) bool { return a.Host != h.address || a.Kind != cronJob })
			return len(attempts) >= 5*len(y.files)
		})
	}
}

// startInOrder starts each host once the one before answers.
func startInOrder(hosts []*host, launch func(*host) *host) {
	for _, h := range hosts {
		launch(h).startsAsStandby()
	}
}

// plannedEvents may lose no commit. Each gets the hosts, beginning with the primary.
var plannedEvents = map[string]func(y *history, hosts []*host){
	"deploy to the primary": func(y *history, hosts []*host) { events["deploy"](y.fleet, hosts[0]) },
	"deploy to a standby":   func(y *history, hosts []*host) { events["deploy"](y.fleet, hosts[1]) },
	"deploy to all":         func(y *history, _ []*host) { events["deploy to all"](y.fleet, nil) },
	"slow deploy": func(y *history, hosts []*host) {
		hosts[0].stop()
		y.primary(hosts[0])
		y.downtime()
		y.launch(hosts[0])
	},
	"handover":        func(y *history, hosts []*host) { y.handOver(hosts[1]) },
	"failed handover": func(y *history, hosts []*host) { events["failing application"](y.fleet, hosts[1]) },
	"standbys stop first and start last": func(y *history, hosts []*host) {
		stopInOrder(reversed(hosts))
		y.downtime()
		startInOrder(hosts, y.launch)
	},
	"standbys stop first and start first": func(y *history, hosts []*host) {
		stopInOrder(reversed(hosts))
		y.downtime()
		startInOrder(reversed(hosts), y.launch)
	},
	"primary stops first and starts first": func(y *history, hosts []*host) {
		stopInOrder(hosts)
		y.downtime()
		startInOrder(hosts, y.launch)
	},
	"primary stops first and starts last": func(y *history, hosts []*host) {
		stopInOrder(hosts)
		y.downtime()
		startInOrder(reversed(hosts), y.launch)
	},
	"all restart at once": func(y *history, hosts []*host) {
		stopAtOnce(hosts)
		y.downtime()
		for _, h := range hosts {
			y.launch(h)
		}
	},
}

func (f *fleet) handOver(to *host) {
	f.Helper()
	to.run(0, "Nothing was lost", "promote", f.path(to), "--planned")
}

// deployAndHandBack is the shortest history in which each of two hosts has each role.
// promote calls takeOver, which makes the standby the primary.
func (y *history) deployAndHandBack(promote func(standby *host, takeOver func())) {
	a, b := y.hosts[0], y.hosts[1]
	promote(b, func() { a.stop(); y.primary(a) })
	y.useIdleConnection(a)
	y.launch(a).receives(y.commit().value)
	y.awaitWriters()
	promote(a, func() { y.handOver(a) })
	y.awaitWriters()
}

func TestForeignWritersLoseNothing(t *testing.T) {
	f := onDirectory(t).fleet("app.db")
	f.start(2)
	y := f.withForeignWriters()
	y.deployAndHandBack(func(_ *host, takeOver func()) { f.ready(); takeOver() })
	y.finish()
	for _, h := range f.hosts {
		h.keepsNothing()
	}
}

// This is the negative control of the oracle.
func TestForeignWritersLoseCommitsWithoutTheSeal(t *testing.T) {
	testenv.SkipUnlessLong(t)
	f := onDirectory(t).fleet("app.db")
	f.program = lastWithoutSeal.Build(t, t.TempDir())
	f.start(2)
	y := f.withForeignWriters()
	y.deployAndHandBack(func(standby *host, takeOver func()) {
		y.killWriters(standby) // a standby that accepts their writes keeps restoring its file, and cannot take over
		f.replicated()
		f.ready()
		takeOver()
		y.restartWriters(standby)
	})
	lost := y.end()
	if len(lost) == 0 {
		t.Fatal("the oracle found no lost commit")
	}
	t.Log(describeLosses(lost))
}

// play runs the events in a drawn order, and applies the oracle after each. settle waits until every host has its role.
func (y *history) play(random *rand.Rand, events map[string]func(*history, []*host), settle func()) {
	names := slices.Sorted(maps.Keys(events))
	for _, i := range random.Perm(len(names)) {
		hosts := y.primaryFirst()
		y.Logf("%s; the primary is %s", names[i], hosts[0].address)
		events[names[i]](y, hosts)
		settle()
		y.useIdleConnection(y.hosts[random.IntN(len(y.hosts))])
		y.audit()
		y.requireSameFiles(y.inodes)
	}
	y.finish()
}

func TestPlannedHistories(t *testing.T) {
	eachSeed(t, 2, func(t *testing.T, seed uint64) {
		random := rand.New(rand.NewPCG(seed, 98))
		f := onDirectory(t).fleet(fourFiles[:1+seed%2]...)
		f.flags = []string{"--fence-after", "20s"} // a lease that is lost on a busy machine would be a fault
		f.withToken = seed/4%2 == 1
		f.startLarge(2+int(seed/2%2), min(int(seed%3), 1)*2) // large enough for a base, or not
		f.withForeignWriters().play(random, plannedEvents, func() { f.ready(); f.replicated() })
		for _, h := range f.hosts {
			h.keepsNothing()
		}
	})
}

// manualHosts starts the hosts of `replicate` and `follow --rejoin`.
type manualHosts struct {
	*fleet
	replicating *host // until it is superseded
}

func (m *manualHosts) launch(h *host) *host {
	if h == m.replicating {
		return h.start("replicate", m.path(h), m.url, "--exec", m.application(h))
	}
	return h.start("follow", m.url, m.path(h), "--exec", m.application(h), "--rejoin")
}

// rejoin starts a former primary with `follow`, as the manual says.
func (m *manualHosts) rejoin(h *host) {
	m.replicating = nil
	m.launch(h)
}

func (m *manualHosts) settle() {
	m.primary(nil)
	for _, h := range m.hosts {
		h.healthy()
	}
	m.replicated()
}

func (m *manualHosts) events() map[string]func(*history, []*host) {
	restart := func(y *history, stopped, started []*host) {
		stopInOrder(stopped)
		y.downtime()
		startInOrder(started, m.launch)
	}
	handOver := func(y *history, hosts []*host) {
		y.handOver(hosts[1])
		if hosts[0] == m.replicating {
			hosts[0].exits(4, "superseded")
			y.downtime()
			m.rejoin(hosts[0])
		}
	}
	return map[string]func(*history, []*host){
		"handover":                handOver,
		"another handover":        handOver,
		"restart of the primary":  func(y *history, hosts []*host) { restart(y, hosts[:1], hosts[:1]) },
		"restart of the standby":  func(y *history, hosts []*host) { restart(y, hosts[1:], hosts[1:]) },
		"the primary stops first": func(y *history, hosts []*host) { restart(y, hosts, hosts) },
		"the standby stops first": func(y *history, hosts []*host) { restart(y, reversed(hosts), reversed(hosts)) },
		"promotion after a stop": func(y *history, hosts []*host) {
			hosts[0].stop()
			y.downtime()
			y.handOver(hosts[1])
			m.rejoin(hosts[0])
		},
		"failover": func(y *history, hosts []*host) {
			from := time.Now()
			hosts[1].isSynchronous()
			hosts[0].kill()
			hosts[1].run(0, "", "promote", y.path(hosts[1]))
			y.downtime()
			m.rejoin(hosts[0])
			m.settle()
			y.allowances = []allowance{{fate: inKeptFile, host: hosts[0].address, from: from, until: time.Now()}}
		},
	}
}

func TestHistoriesOfReplicateAndFollow(t *testing.T) {
	eachSeed(t, 2, func(t *testing.T, seed uint64) {
		m := &manualHosts{fleet: onDirectory(t).fleet(fourFiles[:1+seed%2]...)}
		m.replicating = m.add().ballast(min(int(seed%3), 1) * 2)
		m.launch(m.replicating).healthy()
		m.launch(m.add())
		m.settle()
		m.withForeignWriters().play(rand.New(rand.NewPCG(seed, 98)), m.events(), m.settle)
	})
}
