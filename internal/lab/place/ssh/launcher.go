package ssh

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/holdfast-db/holdfast/internal/infra/remote"
	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// request is what the runner asks of the launcher. It can name only the fleet's own servers.
type request struct {
	Op      operation
	Servers []int // indexes into Fleet.Servers
	Kind    place.VolumeKind
	Disk    string
}

type operation string

const (
	opOff       operation = "off"
	opOn        operation = "on"    // also restarts a lost agent
	opReset     operation = "reset" // power on every server and close the volume
	opNewVolume operation = "new-volume"
	opMount     operation = "mount" // replies with the mount point
	opDetach    operation = "detach"
	opBooted    operation = "booted"
)

// bootTimeout allows for the self-test of a physical server.
const bootTimeout = 15 * time.Minute

// Serve implements place.Remote.
func (s *Site) Serve(ctx context.Context, data []byte) ([]byte, error) {
	var req request
	if err := json.Unmarshal(data, &req); err != nil {
		return nil, err
	}
	var servers []*Server
	for _, i := range req.Servers {
		if i < 0 || i >= len(s.machines) {
			return nil, fmt.Errorf("%s: there is no server %d", req.Op, i)
		}
		servers = append(servers, s.machines[i].Server)
	}
	switch {
	case req.Op == opReset:
		return nil, s.reset(ctx)
	case len(servers) == 0:
		return nil, fmt.Errorf("%s: no server given", req.Op)
	case req.Op == opOff:
		return nil, s.machines[req.Servers[0]].powerOff(ctx)
	case req.Op == opOn:
		return nil, s.machines[req.Servers[0]].powerOn(ctx)
	}
	dir, err := s.serveVolume(ctx, req, servers)
	return []byte(dir), err
}

func (s *Site) serveVolume(ctx context.Context, req request, servers []*Server) (dir string, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	create := s.fleet.Volumes[req.Kind]
	if req.Kind.Mirrored() {
		create = s.newMirror(req)
	}
	switch {
	case req.Op == opNewVolume && create == nil:
		return "", fmt.Errorf("this place has no %s volumes", req.Kind)
	case req.Op == opNewVolume && s.volume != nil:
		return "", errors.New("a deployment can have only one movable volume")
	case req.Op == opNewVolume:
		volume, err := create(ctx, req.Disk, servers)
		if err == nil {
			s.volume = volume
		}
		return "", err
	case s.volume == nil:
		return "", fmt.Errorf("%s: there is no volume", req.Op)
	case req.Op == opMount:
		return s.volume.Mount(ctx, servers[0])
	case req.Op == opDetach:
		return "", s.volume.Detach(ctx, servers[0])
	case req.Op == opBooted:
		return "", s.volume.Booted(ctx, servers[0])
	}
	return "", serveResync(ctx, s.volume, req.Op)
}

func (s *Site) reset(ctx context.Context) error {
	err := remote.Each(s.machines, func(_ int, m *machine) error {
		m.mu.Lock()
		off := m.off
		m.mu.Unlock()
		if !off {
			return nil
		}
		s.progress("%s: powering on", m.Name)
		return m.powerOn(ctx)
	})
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.volume != nil {
		if failed := s.volume.Close(ctx); failed != nil {
			return errors.Join(err, failed)
		}
		s.volume = nil
	}
	return err
}

// powerOff only takes note if the agent resets the server by sysrq.
func (m *machine) powerOff(ctx context.Context) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.off = true // even a failed call may have cut the power
	if m.cutMethod() != cutByPower {
		return nil
	}
	return m.Power.Off(ctx)
}

// powerOn returns when the server's agent is running.
func (m *machine) powerOn(ctx context.Context) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if !m.off {
		return m.startAgent(ctx)
	}
	ctx, cancel := context.WithTimeout(ctx, bootTimeout)
	defer cancel()
	if m.cutMethod() == cutByPower {
		// Some tools refuse to power on a running server.
		if err := m.Power.On(ctx); err != nil && m.startAgent(ctx) != nil {
			return err
		}
	}
	if m.Booted != nil {
		if err := m.SSH.Wait(ctx); err != nil {
			return err
		}
		if err := m.Booted(ctx); err != nil {
			return err
		}
	}
	// Any error may pass: sshd can be up before the server has its private address.
	for {
		err := m.startAgent(ctx)
		m.off = err != nil
		if !m.off || errors.Is(err, remote.ErrHostKey) {
			return err
		}
		if !wait.Sleep(ctx, 500*time.Millisecond) {
			return fmt.Errorf("%s did not come back: %w", m.Name, errors.Join(ctx.Err(), err))
		}
	}
}
