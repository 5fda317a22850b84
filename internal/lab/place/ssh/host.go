package ssh

import (
	"context"
	"fmt"
	"net"
	"sync"
	"sync/atomic"

	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/lab/place/ssh/agent"
)

// host is a sandbox on a server. It implements place.Host, PowerCycler,
// Partitioner, Freezer, Wiper, Attacher, Detacher and MemoryLimiter.
type host struct {
	deployment *deployment
	pool       *pool
	server     *server
	spec       place.HostSpec

	box      atomic.Pointer[agent.Sandbox] // the latest; it fails with place.ErrNoPower while the host is off
	powered  atomic.Bool
	silenced atomic.Bool // the firewall stands in for the power cut
	firewall sync.Mutex  // orders updates of the server's rules

	power       sync.Mutex // held while the power or the disk changes; guards what follows
	disk        diskState
	format      bool // the disk is emptied at the next boot
	memoryLimit int64
	removed     bool
}

type diskState int

const (
	noDisk diskState = iota
	diskAttached
	diskDetached // and no other host has taken it yet
)

func (h *host) sandbox() *agent.Sandbox { return h.box.Load() }
func (h *host) agent() *agent.Client    { return h.server.agent.Load() }
func (h *host) isClient() bool          { return h.spec.Name == place.ClientHost && h.pool.Client != NoClient }

func (h *host) wrap(what string, err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("%s host %s (%s): %w", what, h.spec.Name, h.server.Name, err)
}

func (h *host) Name() string    { return h.spec.Name }
func (h *host) Addr() string    { return h.server.Agent.Addr().String() }
func (h *host) DataDir() string { return h.sandbox().DataDir }
func (h *host) RunDir() string  { return h.sandbox().RunDir }
func (h *host) User() string    { return h.sandbox().User }

func (h *host) Run(ctx context.Context, cmd place.Cmd) ([]byte, error) {
	return h.sandbox().Run(ctx, cmd)
}

func (h *host) Start(ctx context.Context, cmd place.Cmd) (place.Process, error) {
	return h.sandbox().Start(ctx, cmd)
}

func (h *host) Put(ctx context.Context, path string, data []byte, perm uint32) error {
	return h.sandbox().Put(ctx, path, data, perm)
}

func (h *host) Get(ctx context.Context, path string) ([]byte, error) {
	return h.sandbox().Get(ctx, path)
}

func (h *host) Freeze(ctx context.Context) error { return h.sandbox().Freeze(ctx) }
func (h *host) Thaw(ctx context.Context) error   { return h.sandbox().Thaw(ctx) }

func (h *host) LimitMemory(ctx context.Context, bytes int64) error {
	h.power.Lock()
	defer h.power.Unlock()
	if err := h.sandbox().LimitMemory(ctx, bytes); err != nil {
		return err
	}
	h.memoryLimit = bytes
	return nil
}

// direct reports whether this process can open the host's socket itself, which
// keeps the agent out of the measured path.
func (h *host) direct(network string) bool {
	return network == "tcp" && h.pool.onClient && h.isClient() && h.Powered()
}

func (h *host) Dial(ctx context.Context, network, addr string) (net.Conn, error) {
	if name, port, err := net.SplitHostPort(addr); err == nil {
		for _, peer := range h.deployment.all() {
			if peer.Name() == name {
				addr = net.JoinHostPort(peer.Addr(), port)
			}
		}
	}
	if h.direct(network) {
		return new(net.Dialer).DialContext(ctx, network, addr)
	}
	return h.sandbox().Dial(ctx, network, addr)
}

func (h *host) Listen(ctx context.Context, network, addr string) (net.Listener, error) {
	if !h.direct(network) {
		return h.sandbox().Listen(ctx, network, addr)
	}
	var lc net.ListenConfig
	lc.SetMultipathTCP(false)
	l, err := lc.Listen(ctx, network, addr)
	if err == nil {
		h.sandbox().AfterEnd(func() { _ = l.Close() })
	}
	return l, err
}

// create boots the host for the first time.
func (h *host) create(ctx context.Context) error {
	h.power.Lock()
	defer h.power.Unlock()
	if h.spec.Disk != "" {
		h.disk, h.format = diskAttached, true
	}
	if err := h.updateFirewall(ctx); err != nil {
		return err
	}
	return h.boot(ctx)
}

// boot prepares the disk and starts a sandbox on the running server. The caller holds h.power.
func (h *host) boot(ctx context.Context) (err error) {
	var dir string
	if h.disk != noDisk {
		dir = h.server.Disks[h.spec.Disk]
		if h.movable() {
			dir, err = h.mount(ctx)
		}
		if err == nil && h.format {
			err = h.agent().Format(ctx, dir)
		}
		if err != nil {
			return err
		}
		h.disk, h.format = diskAttached, h.spec.Volume == place.Instance
	}
	return h.startSandbox(ctx, dir)
}

func (h *host) startSandbox(ctx context.Context, dir string) error {
	box, err := h.agent().Boot(ctx, h.Name(), h.deployment.hostsFile(), dir)
	if err != nil {
		return err
	}
	h.box.Store(box)
	h.powered.Store(true)
	if h.memoryLimit > 0 {
		return box.LimitMemory(ctx, h.memoryLimit)
	}
	return nil
}
