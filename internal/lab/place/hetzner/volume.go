package hetzner

import (
	"context"
	"fmt"
	"strconv"

	"github.com/hetznercloud/hcloud-go/v2/hcloud"

	"github.com/holdfast-db/holdfast/internal/infra/remote"
	"github.com/holdfast-db/holdfast/internal/lab/place/ssh"
)

// volume is a network volume that this run created.
type volume struct {
	client     *Client
	id         int64
	uuid       string // of the file system that the run puts on it
	mountPoint string
	device     string // known after moveTo
	formatted  bool
}

func newVolume(c *Client, id int64) *volume {
	b := randomBytes(16)
	return &volume{
		client: c, id: id, mountPoint: fmt.Sprintf("/mnt/holdfast-%d", id),
		uuid: fmt.Sprintf("%x-%x-%x-%x-%x", b[:4], b[4:6], b[6:8], b[8:10], b[10:]),
	}
}

// noServer is the holder of a detached volume.
const noServer = 0

// holder returns the id of the server that has the volume.
func (v *volume) holder(ctx context.Context) (int64, error) {
	got, _, err := v.client.api.Volume.GetByID(ctx, v.id)
	switch {
	case err != nil:
		return noServer, err
	case got == nil:
		return noServer, errDeleted
	case got.Status == hcloud.VolumeStatusCreating:
		return noServer, errPending
	}
	v.device = got.LinuxDevice
	if got.Server == nil {
		return noServer, nil
	}
	return got.Server.ID, nil
}

// moveTo attaches the volume to a server, or to noServer, after detaching it from any other.
func (v *volume) moveTo(ctx context.Context, serverID int64) error {
	api, ref := &v.client.api.Volume, &hcloud.Volume{ID: v.id}
	heldBy := func(want int64) func() bool {
		return func() bool {
			id, err := v.holder(ctx)
			return err == nil && id == want
		}
	}
	var from int64
	err := v.client.retry(ctx, func() (err error) {
		from, err = v.holder(ctx)
		return err
	})
	if err == nil && from != serverID && from != noServer {
		err = v.client.act(ctx, func() (*hcloud.Action, *hcloud.Response, error) { return api.Detach(ctx, ref) }, heldBy(noServer))
	}
	if err == nil && from != serverID && serverID != noServer {
		err = v.client.act(ctx, func() (*hcloud.Action, *hcloud.Response, error) {
			return api.AttachWithOpts(ctx, ref, hcloud.VolumeAttachOpts{Server: &hcloud.Server{ID: serverID}, Automount: new(false)})
		}, heldBy(serverID))
	}
	if err != nil {
		return fmt.Errorf("move volume %d: %w", v.id, err)
	}
	return nil
}

// mountScript formats only a new, blank device and mounts only the run's own file
// system. Lazy initialisation is off because it would write during measurements.
const mountScript = `dev=$1 dir=$2 uuid=$3 formatted=$4 polls=600
fail() { echo "$dev $1" >&2; exit 1; }
until [ -b "$dev" ]; do
	[ $((polls -= 1)) -gt 0 ] || fail "did not appear within a minute"
	sleep 0.1
done
if [ "$(blkid -p -o value -s UUID "$dev")" != "$uuid" ]; then
	[ "$formatted" = false ] || fail "no longer has this run's file system"
	signatures=$(wipefs --no-act "$dev")
	[ -z "$signatures" ] && cmp -s -n 4194304 "$dev" /dev/zero || fail "holds data and was not formatted"
	mkfs.ext4 -q -m 0 -U "$uuid" -E lazy_itable_init=0,lazy_journal_init=0 "$dev"
fi
mkdir -p "$dir"
mountpoint -q "$dir" || mount -t ext4 "$dev" "$dir"`

func (v *volume) mount(ctx context.Context, h remote.Host) error {
	if _, err := h.Script(ctx, mountScript, v.device, v.mountPoint, v.uuid, strconv.FormatBool(v.formatted)); err != nil {
		return fmt.Errorf("mount volume %d: %w", v.id, err)
	}
	v.formatted = true
	return nil
}

// movableVolume is one deployment's use of the run's movable volume.
type movableVolume struct {
	volume    *volume
	serverIDs map[string]int64 // by name
	mountedOn *ssh.Server
	emptied   bool
}

func (m *movableVolume) Mount(ctx context.Context, s *ssh.Server) (string, error) {
	v := m.volume
	if err := v.moveTo(ctx, m.serverIDs[s.Name]); err != nil {
		return "", err
	}
	m.mountedOn = s
	if err := v.mount(ctx, s.SSH); err != nil {
		return "", err
	}
	if !m.emptied { // of the previous deployment's files
		if _, err := s.SSH.Script(ctx, `find "$1" -xdev -mindepth 1 -delete; sync -f "$1"`, v.mountPoint); err != nil {
			return "", fmt.Errorf("empty volume %d: %w", v.id, err)
		}
		m.emptied = true
	}
	return v.mountPoint, nil
}

func (m *movableVolume) Detach(ctx context.Context, _ *ssh.Server) error {
	m.mountedOn = nil
	return m.volume.moveTo(ctx, noServer)
}

func (m *movableVolume) Booted(context.Context, *ssh.Server) error { return nil }

func (m *movableVolume) Close(ctx context.Context) error {
	if m.mountedOn != nil {
		if _, err := m.mountedOn.SSH.Script(ctx, `! mountpoint -q "$1" || umount "$1"`, m.volume.mountPoint); err != nil {
			return fmt.Errorf("unmount volume %d: %w", m.volume.id, err)
		}
	}
	return m.Detach(ctx, nil)
}
