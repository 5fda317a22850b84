package local

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/holdfast-db/holdfast/internal/lab/place"
)

// DefaultAttachDelay is about what a cloud takes to give a volume to another
// server, unless Options say otherwise.
const DefaultAttachDelay = 5 * time.Second

// Attach implements place.Attacher. The disk's process and its mount stay where
// they are, outside both hosts; a host binds it when it boots, so one that is on restarts.
func (h *host) Attach(ctx context.Context, from place.Host) error {
	f, ok := from.(*host)
	if !ok || f.lab != h.lab || f == h {
		return fmt.Errorf("attach a volume to host %s: %s is not another host of the same place", h.spec.Name, from.Name())
	}
	what := fmt.Sprintf("attach the volume of host %s to host %s", f.spec.Name, h.spec.Name)
	first, second := h, f
	if f.number < h.number {
		first, second = f, h
	}
	first.power.Lock()
	defer first.power.Unlock()
	second.power.Lock()
	defer second.power.Unlock()
	switch {
	case f.disk == nil || f.volume() != place.Network:
		return fmt.Errorf("%s: it has no network volume", what)
	case f.Powered():
		return fmt.Errorf("%s: host %s is still using it; power it off first", what, f.spec.Name)
	case h.disk != nil:
		return fmt.Errorf("%s: host %s already has a disk", what, h.spec.Name)
	}
	if err := f.detach(ctx); err != nil {
		return fmt.Errorf("%s: %w", what, err)
	}
	if err := h.lab.volumeDelay(ctx); err != nil {
		return fmt.Errorf("%s: %w", what, err)
	}
	f.detached = false
	h.setDisk(f.disk, f.spec.Disk, place.Network)
	f.setDisk(nil, "", place.Network)
	h.lab.log.Debug("volume attached", "from", f.spec.Name, "to", h.spec.Name)
	m := h.unplug()
	if m == nil {
		return nil
	}
	err := m.silence()
	err = errors.Join(err, m.end())
	if err := errors.Join(err, h.disk.on(ctx)); err != nil {
		return fmt.Errorf("%s: %w", what, err)
	}
	return h.boot(ctx)
}

// Detach implements place.Detacher.
func (h *host) Detach(ctx context.Context) error {
	h.power.Lock()
	defer h.power.Unlock()
	if h.disk == nil || h.volume() != place.Network || h.Powered() {
		return fmt.Errorf("detach the volume of host %s: it must be off and have a network volume", h.spec.Name)
	}
	return h.detach(ctx)
}

// detach only takes its time, once; power is held.
func (h *host) detach(ctx context.Context) (err error) {
	if !h.detached {
		err = h.lab.volumeDelay(ctx)
		h.detached = err == nil
	}
	return err
}

// volumeDelay waits for one half of a move.
func (l *lab) volumeDelay(ctx context.Context) error {
	select {
	case <-time.After(cmp.Or(l.opts.AttachDelay, DefaultAttachDelay) / 2):
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// setDisk changes what disk the host has; power is held.
func (h *host) setDisk(d *disk, kind string, v place.VolumeKind) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.disk, h.spec.Disk, h.spec.Volume = d, kind, v
}

func (h *host) volume() place.VolumeKind {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.spec.Volume
}

var errNetworkVolume = errors.New("a network volume is independent of its host")
