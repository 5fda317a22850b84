package history

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/node/api"
)

// member is a host with an agent, which is restarted when it exits, as systemd would.
// Its methods tolerate a host that another action has turned off or removed.
type member struct {
	place.Host
	h       *history
	log     *os.File
	belongs atomic.Bool // to the cluster

	mu     sync.Mutex
	binary string
	agent  place.Process // nil unless it is meant to run
}

const restartDelay = 500 * time.Millisecond

func (m *member) etc(name string) string { return m.DataDir() + "/etc/" + name }
func (m *member) pgData() string         { return m.DataDir() + "/pg" }
func (m *member) powered() bool          { return m.Host.(place.PowerCycler).Powered() }

// boot turns the host on and starts its agent, unless they run.
func (m *member) boot() {
	m.mu.Lock()
	defer m.mu.Unlock()
	if !m.isMember() {
		return
	}
	if !m.powered() {
		must(m.Host.(place.PowerCycler).On(m.h.ctx))
	}
	if m.agent == nil {
		must(m.startAgent())
	}
}

// startAgent needs m.mu.
func (m *member) startAgent() error {
	for _, other := range m.h.others(m) { // this agent cannot vouch for a former primary's last commits
		m.h.admissions.admit(commitsInDoubt, other.Name())
	}
	p, err := m.Start(m.h.ctx, place.Cmd{Path: m.binary, Args: []string{"node", "--config", m.etc("node.yaml")}, Env: m.h.environment(m), Stdout: m.log, Stderr: m.log})
	if err != nil {
		return err
	}
	m.agent = p
	go func() {
		err := p.Wait()
		fmt.Fprintf(m.log, "%s the agent ended: %v\n", time.Now().Format(time.TimeOnly), err)
		time.Sleep(restartDelay)
		m.mu.Lock()
		defer m.mu.Unlock()
		if m.agent == p && m.isMember() {
			m.agent = nil
			_ = m.startAgent() // an agent that stays away fails the wait for a healthy cluster
		}
	}()
	return nil
}

// unsupervise returns the agent, if any, which is not restarted from now on.
func (m *member) unsupervise() place.Process {
	m.mu.Lock()
	defer m.mu.Unlock()
	p := m.agent
	m.agent = nil
	return p
}

func (m *member) process() place.Process {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.agent
}

// signalAgent does nothing if the agent has ended.
func (m *member) signalAgent(sig syscall.Signal) {
	if p := m.process(); p != nil {
		_ = p.Signal(int(sig))
	}
}

// restartAgent leaves Postgres running, as `systemctl restart` does.
func (m *member) restartAgent(binary string) {
	if p := m.unsupervise(); p != nil {
		_ = p.Signal(int(syscall.SIGTERM))
		_ = p.Signal(int(syscall.SIGCONT))
		m.awaitExit(p)
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.binary = binary
	if m.powered() && m.agent == nil {
		must(m.startAgent())
	}
}

func (m *member) awaitExit(p place.Process) {
	select {
	case <-p.Done():
	case <-time.After(patience):
		failf(recovery, "the agent on %s does not exit", m.Name())
	}
}

func (m *member) cutPower() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.powerOff()
}

// powerOff needs m.mu.
func (m *member) powerOff() {
	m.agent = nil
	if m.powered() {
		logged, err := m.log.Stat()
		must(err)
		_, _, err = m.Host.(place.PowerCycler).Off(m.h.ctx)
		must(err)
		// The lab cuts the disk before it kills the programs, which may crash in between. A real host logs nothing then.
		must(m.log.Truncate(logged.Size()))
		m.h.logf("%s has lost power", m.Name())
	}
}

// withNewDisk cuts the power, and calls fill on the empty disk before any agent can start.
func (m *member) withNewDisk(fill func()) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.powerOff()
	must(m.Host.(place.Wiper).Wipe(m.h.ctx))
	must(m.Host.(place.PowerCycler).On(m.h.ctx))
	fill()
	must(m.Host.(place.DiskController).SyncDisk(m.h.ctx))
}

func (m *member) enlist()        { m.belongs.Store(true) }
func (m *member) retire()        { m.belongs.Store(false) }
func (m *member) isMember() bool { return m.belongs.Load() }

func (m *member) holdfast(args ...string) (string, error) {
	m.mu.Lock()
	binary := m.binary
	m.mu.Unlock()
	return m.h.run(m, binary, args...)
}

// shell runs a script in the data directory, as soon as the host has power. It leaves out a host
// that has no data directory, or is no member any more.
func (m *member) shell(script string, args ...string) {
	m.h.await(harness, "a script on "+m.Name(), func() error {
		if !m.isMember() {
			return nil
		}
		_, err := m.h.shell(m, "cd "+m.pgData()+" || exit 0\n"+script, args...)
		return err
	})
}

func (m *member) status() (s api.Status, err error) {
	ctx, cancel := context.WithTimeout(m.h.ctx, 4*time.Second)
	defer cancel()
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://127.0.0.1:7480/status", nil)
	if err != nil {
		return s, err
	}
	response, err := (&http.Transport{DialContext: m.Dial, DisableKeepAlives: true}).RoundTrip(request)
	if err != nil {
		return s, err
	}
	defer func() { _ = response.Body.Close() }()
	err = json.NewDecoder(response.Body).Decode(&s)
	return s, err
}

// each runs f for all members at once.
func each(members []*member, f func(*member)) {
	failures := make([]*failure, len(members))
	var all sync.WaitGroup
	for i, m := range members {
		all.Go(func() { failures[i] = catch(func() { f(m) }) })
	}
	all.Wait()
	if first := cmp.Or(failures...); first != nil {
		panic(first)
	}
}

// image is a copy of a host's disk.
type image []byte

// takeImage copies the disk as a power cut leaves it. The agent stays down until the next boot.
func (m *member) takeImage() image {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.powerOff()
	must(m.Host.(place.PowerCycler).On(m.h.ctx))
	var disk bytes.Buffer
	_, err := m.Run(m.h.ctx, place.Cmd{Path: "tar", Args: []string{"-c", "."}, Stdout: &disk})
	must(err)
	return disk.Bytes()
}

// revert replaces the disk with an image. The agent stays down until the next boot.
func (m *member) revert(to image) {
	m.withNewDisk(func() {
		_, err := m.Run(m.h.ctx, place.Cmd{Path: "tar", Args: []string{"-x", "-p"}, Stdin: bytes.NewReader(to)})
		must(err)
	})
}
