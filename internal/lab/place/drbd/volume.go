// Package drbd mirrors an ext4 volume between two servers with DRBD 8.4 or 9.
//
// It stands for an operator who knows that the failed server is off. It never forces a
// promotion and never resolves a split brain. It works over ssh and not in a lab host's
// sandbox, because the kernel calls drbdadm in the server's own namespaces.
package drbd

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"sync"
	"uuid"

	"golang.org/x/sync/errgroup"

	"github.com/holdfast-db/holdfast/internal/infra/remote"
	"github.com/holdfast-db/holdfast/internal/lab/place"
)

// ErrSplitBrain means that the copies have diverged and DRBD refuses to connect them.
var ErrSplitBrain = errors.New("split brain")

// Options describe a volume.
type Options struct {
	Replicas [2]Node
	// TieBreaker is optional. It joins without a disk if the replicas run DRBD 9.
	TieBreaker *Node
	SizeMB     int
	Async      bool // protocol A instead of C
}

// Volume is a DRBD resource with a file system. Methods take an index into Options.Replicas.
type Volume struct {
	opts   Options
	secret string
	uuid   string // of the file system

	mu        sync.Mutex
	nodes     []*node
	owner     int // the replica that was primary last
	throttled bool
	closed    bool
}

func newVolume(o Options) *Volume {
	v := &Volume{opts: o, secret: rand.Text(), uuid: uuid.New().String()}
	v.nodes = []*node{newReplica(o.Replicas[0], v.uuid), newReplica(o.Replicas[1], v.uuid)}
	return v
}

// Check reports why Create would refuse, or else describes the DRBD that it would use. It
// loads the kernel module and changes nothing else.
func Check(ctx context.Context, o Options) (string, error) {
	v := newVolume(o)
	if err := v.check(ctx); err != nil {
		return "", err
	}
	backing, quorum := "loop devices", "no tie-breaker"
	if o.Replicas[0].Device != "" && o.Replicas[1].Device != "" {
		backing = "block devices"
	}
	if len(v.nodes) > tieBreaker {
		quorum = "diskless tie-breaker"
	}
	return fmt.Sprintf("%s on %s, %s", v.nodes[0].version, backing, quorum), nil
}

// Create checks every node before it writes to any, and returns a volume whose copies are
// both UpToDate. On error it leaves nothing behind.
func Create(ctx context.Context, o Options) (*Volume, error) {
	v := newVolume(o)
	if err := v.check(ctx); err != nil {
		return nil, err
	}
	if err := v.build(ctx); err != nil {
		return nil, errors.Join(err, v.Close(ctx))
	}
	return v, nil
}

func (v *Volume) bytes() string { return strconv.FormatInt(int64(v.opts.SizeMB)<<20, 10) }

func (v *Volume) check(ctx context.Context) error {
	err := remote.Each(v.nodes, func(_ int, n *node) error {
		if n.Device == "" && n.Dir == "" {
			return fmt.Errorf("%s has no place for a DRBD copy: give it the setup's disk or a drbd_device", n.Name)
		}
		err := n.inspect(ctx)
		if err == nil && n.Device != "" {
			_, err = n.step(ctx, "", "check_device", n.Device, v.bytes())
		}
		return err
	})
	if err != nil {
		return err
	}
	first := v.nodes[0]
	if first.major >= 9 && v.opts.TieBreaker != nil {
		v.nodes = append(v.nodes, &node{Node: *v.opts.TieBreaker})
		if err := v.nodes[tieBreaker].inspect(ctx); err != nil {
			return fmt.Errorf("the tie-breaker needs DRBD 9 too: %w", err)
		}
	}
	for _, n := range v.nodes {
		if n.major != first.major {
			return fmt.Errorf("%s runs DRBD %d and %s runs DRBD %d: install the same version on both", first.Name, first.major, n.Name, n.major)
		}
	}
	return ctx.Err()
}

func (v *Volume) build(ctx context.Context) error {
	err := remote.Each(v.nodes, func(_ int, n *node) error {
		_, err := n.step(context.WithoutCancel(ctx), v.config(n), "create", n.backing, v.bytes())
		return err
	})
	if err != nil {
		return err
	}
	first := v.nodes[0]
	if _, err := first.await(ctx, "its peers connect on TCP port "+Port, state.established); err != nil {
		return err
	}
	if _, err := first.step(ctx, "", "format", v.uuid); err != nil {
		return err
	}
	return v.WaitSynced(ctx)
}

// Mount promotes a replica, mounts the volume and returns a directory on it. If DRBD
// refuses because the copy is not UpToDate, the error wraps place.ErrVolumeStale.
func (v *Volume) Mount(ctx context.Context, replica int) (string, error) {
	v.mu.Lock()
	defer v.mu.Unlock()
	n := v.nodes[replica]
	dir, err := n.step(ctx, "", "mount_volume")
	if err != nil {
		if s, unknown := n.state(ctx); unknown == nil && !s.upToDate() {
			err = fmt.Errorf("%w (%s): %w", place.ErrVolumeStale, s.disk, err)
		}
		return "", err
	}
	v.owner = replica
	return dir, nil
}

// Detach waits until the other replica has given up on one whose power is cut.
func (v *Volume) Detach(ctx context.Context, replica int) error {
	v.mu.Lock()
	defer v.mu.Unlock()
	_, err := v.nodes[1-replica].await(ctx, "it misses its peer", state.alone)
	return err
}

// Booted starts DRBD on a replica after a power-on. It does not wait for the resync.
func (v *Volume) Booted(ctx context.Context, replica int) error {
	v.mu.Lock()
	defer v.mu.Unlock()
	n := v.nodes[replica]
	// Until it meets its peer, a copy that missed writes still calls itself UpToDate.
	stale := strconv.FormatBool(replica != v.owner)
	_, err := n.step(ctx, v.config(n), "restart", n.backing, v.uuid, stale)
	return err
}

// WaitSynced lifts Throttle and waits until both copies are UpToDate. Both servers must be on.
func (v *Volume) WaitSynced(ctx context.Context) error {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.throttled {
		// Connect first: the handshake of DRBD 8.4 would bring back the peer's old rate.
		if _, err := v.nodes[1-v.owner].await(ctx, "the resync starts", state.pastHandshake); err != nil {
			return err
		}
		v.throttled = false
		if err := remote.Each(v.nodes[:tieBreaker], func(_ int, n *node) error { return v.applyRate(ctx, n) }); err != nil {
			return err
		}
	}
	// Only one side may notice a split brain, so the first error ends both waits.
	waits, ctx := errgroup.WithContext(ctx)
	for _, n := range v.nodes[:tieBreaker] {
		waits.Go(func() error {
			_, err := n.await(ctx, "both copies are UpToDate", state.synced)
			return err
		})
	}
	return waits.Wait()
}

// Throttle slows the next resync to 250 KiB/s. The secondary's server must be off.
func (v *Volume) Throttle(ctx context.Context) error {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.throttled = true
	return v.applyRate(ctx, v.nodes[v.owner])
}

func (v *Volume) applyRate(ctx context.Context, n *node) error {
	peer := 1 - slices.Index(v.nodes, n)
	_, err := n.step(ctx, "", "set_rate", strconv.Itoa(n.major), strconv.Itoa(peer), v.rate())
	return err
}

// WaitResyncing waits until the secondary is the target of a resync.
func (v *Volume) WaitResyncing(ctx context.Context) error {
	v.mu.Lock()
	defer v.mu.Unlock()
	n := v.nodes[1-v.owner]
	s, err := n.await(ctx, "the resync starts", state.pastHandshake)
	if err == nil && s.synced() {
		return fmt.Errorf("DRBD on %s has already finished its resync", n.Name)
	}
	return err
}

// Close takes the resource down and erases both copies, even if ctx is cancelled.
func (v *Volume) Close(ctx context.Context) error {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.closed {
		return nil
	}
	v.closed = true
	var errs []error
	for i := range v.nodes {
		n := v.nodes[(v.owner+i)%len(v.nodes)] // the primary unmounts while it has quorum
		_, err := n.step(context.WithoutCancel(ctx), "", "destroy", n.backing, v.bytes(), v.uuid)
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}
