package hetzner

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/holdfast-db/holdfast/internal/infra/remote"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

const (
	bootTimeout = 10 * time.Minute
	// hostKeyAttempts covers an sshd that starts before cloud-init has installed the host key.
	hostKeyAttempts = 8
	dhcpSeconds     = 20
)

// server is one rented server.
type server struct {
	id        int64
	role      string // db1, db2, … or client
	addr, mac string // in the private network
	ssh       remote.Host
	volume    *volume // stays attached; nil if it has none
}

// firstBootScript ignores cloud-init's exit code, which is not 0 after mere
// warnings. The sync makes the keys survive the first power cut.
const firstBootScript = `if [ -d /run/cloud-init ]; then timeout 300 cloud-init status --wait >/dev/null || true; fi
sync -f /etc`

// firstBoot starts a new server and waits until it is ready for the lab.
func (s *server) firstBoot(ctx context.Context, c *Client) error {
	ctx, cancel := context.WithTimeout(ctx, bootTimeout)
	defer cancel()
	if err := c.Power(s.id).On(ctx); err != nil {
		return err
	}
	for attempt := 1; ; attempt++ {
		err := s.ssh.Wait(ctx)
		if err == nil {
			_, err = s.ssh.Script(ctx, firstBootScript)
		}
		switch wrongKey := errors.Is(err, remote.ErrHostKey); {
		case err == nil:
			return s.booted(ctx)
		case ctx.Err() == nil && attempt < hostKeyAttempts && (wrongKey || errors.Is(err, remote.ErrUnreachable)):
			wait.Sleep(ctx, 10*c.interval) // cloud-init may also restart sshd
		case wrongKey:
			return fmt.Errorf("server %s: %w: it is not the one sent with cloud-init; use an image with cloud-init and a network that does not intercept ssh", s.role, remote.ErrHostKey)
		case errors.Is(err, context.DeadlineExceeded):
			return fmt.Errorf("server %s does not answer; check that hetzner.ssh_from includes this machine and that it can reach port 22 over IPv4: %w", s.role, err)
		default:
			return fmt.Errorf("server %s: %w", s.role, err)
		}
	}
}

// networkScript waits for the private address, which DHCP may assign after sshd has
// started and on some images never does. It then configures the interface itself.
const networkScript = `addr=$1 mac=$2 range=$3 gateway=$4 seconds=$5
until ip -4 -o address | grep -qF " $addr/"; do
	if [ $((seconds -= 1)) -ge 0 ]; then sleep 1; continue; fi
	dev=$(ip -o link | grep -iF "link/ether $mac " | cut -d ' ' -f 2)
	dev=${dev%%[:@]*}
	[ -n "$dev" ] || { echo "no interface has the address $mac" >&2; exit 1; }
	ip link set "$dev" mtu 1450 up
	ip address replace "$addr/32" dev "$dev"
	ip route replace "$range" via "$gateway" dev "$dev" onlink
done`

// booted runs after every power-on.
func (s *server) booted(ctx context.Context) error {
	if _, err := s.ssh.Script(ctx, networkScript, s.addr, s.mac, privateRange, privateGateway, strconv.Itoa(dhcpSeconds)); err != nil {
		return fmt.Errorf("bring up the private network of server %s: %w", s.role, err)
	}
	if s.volume == nil {
		return nil
	}
	return s.volume.mount(ctx, s.ssh)
}
