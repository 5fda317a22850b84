//go:build linux

package drbd

import (
	"context"
	"errors"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/infra/remote"
	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/lab/place/qemu/vm"
	"github.com/holdfast-db/holdfast/internal/testutil/testbin"
	"github.com/holdfast-db/holdfast/internal/testutil/vmtest"
)

// pair is two machines. The first keeps its copy on a device, the second in a file.
type pair struct {
	fleet *vm.Fleet
	vms   []*vm.Machine
	opts  Options
}

func bootPair(t *testing.T, files map[string]string) pair {
	p := pair{opts: Options{SizeMB: 96}}
	p.fleet, p.vms = vmtest.Boot(t, files, vm.Spec{Name: "a", DiskMB: 256}, vm.Spec{Name: "b", DiskMB: 256})
	for i, m := range p.vms {
		p.opts.Replicas[i] = Node{Name: m.Name(), Addr: m.Addr(), SSH: remote.Host{Target: m.Addr(), Config: p.fleet.SSHConfig()}}
	}
	p.opts.Replicas[0].Device = vm.SpareDevice
	p.opts.Replicas[1].Dir = vm.DataDir + "/it's a dir"
	vmtest.Shell(t, p.vms[1], "mkdir "+remote.Quote(p.opts.Replicas[1].Dir))
	return p
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// on mounts the volume on a replica and runs a script in it.
func (p pair) on(t *testing.T, v *Volume, replica int, script string) string {
	t.Helper()
	dir, err := v.Mount(t.Context(), replica)
	must(t, err)
	return vmtest.Shell(t, p.vms[replica], "set -e; cd "+dir+"; "+script)
}

func (p pair) cut(t *testing.T, v *Volume, replica int) {
	t.Helper()
	p.vms[replica].Kill()
	must(t, v.Detach(t.Context(), replica))
}

func (p pair) boot(t *testing.T, v *Volume, replica int) {
	t.Helper()
	must(t, p.vms[replica].Boot(t.Context()))
	must(t, v.Booted(t.Context(), replica))
}

func (p pair) partition(t *testing.T, cut bool) {
	t.Helper()
	must(t, p.fleet.SetCut(p.vms[0].Addr(), p.vms[1].Addr(), cut))
	must(t, p.fleet.SetCut(p.vms[1].Addr(), p.vms[0].Addr(), cut))
}

const listDevices = "losetup -a; ls -d /dev/drbd[0-9]* /run/holdfast-drbd /var/lib/drbd/drbd-* 2>/dev/null; true"

func (p pair) expectNothingLeft(t *testing.T) {
	t.Helper()
	for _, m := range p.vms {
		if left := vmtest.Shell(t, m, listDevices+"; find /data -type f"); left != "" {
			t.Errorf("left on %s: %s", m.Name(), left)
		}
	}
	vmtest.Shell(t, p.vms[0], "cmp -n 256M /dev/vdd /dev/zero")
}

func expectStale(t *testing.T, v *Volume, replica int) {
	t.Helper()
	if _, err := v.Mount(t.Context(), replica); !errors.Is(err, place.ErrVolumeStale) {
		t.Fatalf("promoting a stale copy: %v", err)
	}
}

func expectCheck(t *testing.T, m *vm.Machine, code string) {
	t.Helper()
	out := vmtest.Shell(t, m, vm.FilesDir+"/holdfast check drbd; echo exit $?")
	t.Log(out)
	if !strings.HasSuffix(out, "exit "+code) {
		t.Errorf("holdfast check drbd on %s: want exit code %s", m.Name(), code)
	}
}

func TestVMFailover(t *testing.T) {
	p := bootPair(t, map[string]string{"holdfast": testbin.Build(t)})
	v, err := Create(t.Context(), p.opts)
	must(t, err)
	p.on(t, v, 0, "echo one > log; sync log .")
	expectCheck(t, p.vms[1], "0") // a healthy secondary

	p.cut(t, v, 0)
	p.on(t, v, 1, "echo two >> log; dd if=/dev/zero of=bulk bs=1M count=40; sync")
	must(t, v.Throttle(t.Context()))
	p.partition(t, true)
	p.boot(t, v, 0)
	expectStale(t, v, 0) // it has not met its peer yet
	p.partition(t, false)
	must(t, v.WaitResyncing(t.Context()))
	expectCheck(t, p.vms[1], "4") // the source of a resync

	p.cut(t, v, 1)
	expectStale(t, v, 0)
	p.boot(t, v, 1)
	p.on(t, v, 1, "echo three >> log; sync log")
	must(t, v.WaitSynced(t.Context()))

	p.cut(t, v, 1)
	if got := p.on(t, v, 0, "cat log"); got != "one\ntwo\nthree" {
		t.Errorf("after three power cuts the file holds %q", got)
	}
	p.boot(t, v, 1)
	must(t, v.Close(t.Context()))
	p.expectNothingLeft(t)
}

func TestVMSplitBrain(t *testing.T) {
	p := bootPair(t, nil)
	v, err := Create(t.Context(), p.opts)
	must(t, err)
	p.partition(t, true)
	p.on(t, v, 0, "echo a > log; sync")
	p.cut(t, v, 0)
	p.on(t, v, 1, "echo b > log; sync")
	p.partition(t, false)
	p.boot(t, v, 0)
	if err := v.WaitSynced(t.Context()); !errors.Is(err, ErrSplitBrain) {
		t.Errorf("got %v, want a split brain", err)
	}

	// The volume now stands for that of a killed run.
	if _, err := Create(t.Context(), p.opts); err == nil || !strings.Contains(err.Error(), "lab clean") {
		t.Errorf("a second volume: %v", err)
	}
	for _, m := range p.vms {
		vmtest.Shell(t, m, remote.Quote(CleanCommand()...))
		if left := vmtest.Shell(t, m, listDevices); left != "" {
			t.Errorf("Clean left %s", left)
		}
	}
	// Another disk under the old name must survive Close.
	vmtest.Shell(t, p.vms[0], "mkfs.ext4 -qF -L precious /dev/vdd")
	if err := v.Close(t.Context()); err == nil || vmtest.Shell(t, p.vms[0], "e2label /dev/vdd") != "precious" {
		t.Errorf("closing over another file system: %v", err)
	}
}

func TestVMRefusals(t *testing.T) {
	p := bootPair(t, nil)
	const erase = "blkdiscard -f /dev/vdd"
	// Each undo first checks that the refusal changed nothing.
	for _, c := range []struct{ name, device, prepare, undo, want string }{
		{"missing module", "/dev/vdd", "mv /lib/modules /lib/away", "mv /lib/away /lib/modules", "has no drbd module"},
		{"not a device", "/etc/passwd", "true", "grep -q root /etc/passwd", "is not a block device"},
		{"mounted", "/dev/vdc", "true", "mountpoint /data", "is in use"},
		{"file system", "/dev/vdd", "mkfs.ext4 -q /dev/vdd", "e2fsck -fn /dev/vdd && " + erase, "holds data (ext4"},
		{"no signature", "/dev/vdd", "echo x | dd of=/dev/vdd bs=1M seek=9", "! cmp -n 10M /dev/vdd /dev/zero && " + erase, "holds data"},
		{"data at the end", "/dev/vdd", "echo x | dd of=/dev/vdd bs=1M seek=255", "! cmp -i 255M:0 -n 1 /dev/vdd /dev/zero && " + erase, "holds data"},
		{"too small", "/dev/loop0", "modprobe loop; truncate -s 8M /tmp/f; losetup /dev/loop0 /tmp/f", "losetup -d /dev/loop0", "is too small"},
	} {
		vmtest.Shell(t, p.vms[0], c.prepare)
		o := p.opts
		o.Replicas[0].Device = c.device
		_, err := Create(t.Context(), o)
		if err == nil || !strings.Contains(err.Error(), c.want) {
			t.Fatalf("%s: got %v, want %q", c.name, err, c.want)
		}
		t.Log(err)
		vmtest.Shell(t, p.vms[0], c.undo)
	}

	// An interrupt while the peers try to connect.
	p.partition(t, true)
	ctx, cancel := context.WithCancel(t.Context())
	go func() {
		defer cancel()
		_, _ = p.vms[0].Shell(ctx, "until [ -e /dev/drbd943 ]; do sleep 0.5; done")
	}()
	if _, err := Create(ctx, p.opts); !errors.Is(err, context.Canceled) {
		t.Errorf("an interrupted Create: %v", err)
	}
	p.expectNothingLeft(t)
}

// Debian has no DRBD 9 module, but its drbdadm can show what it would tell one.
func TestVMConfigForDRBD9(t *testing.T) {
	_, vms := vmtest.Boot(t, nil, vm.Spec{Name: "a", DiskMB: 16})
	vmtest.Shell(t, vms[0], "mv /lib/modules /lib/away")
	for self, wants := range map[int][]string{
		0:          {"--quorum=majority", "--protocol=C", "drbdsetup attach 943", "--bitmap=no", "peer-device-options holdfast-lab 1 0", "--resync-rate=250M"},
		tieBreaker: {"--quorum=majority", "--diskless"},
	} {
		v := &Volume{opts: Options{SizeMB: 96}, secret: "test"}
		for _, addr := range []string{"10.78.0.7", "10.78.0.8", "10.78.0.9"} {
			v.nodes = append(v.nodes, &node{Node: Node{Addr: addr}, hostname: "a", major: 9})
		}
		v.nodes[self].Addr = vms[0].Addr()
		out := vmtest.Shell(t, vms[0], "echo "+remote.Quote(v.config(v.nodes[self]))+` > /tmp/conf
			drbdadm --dry-run -c /tmp/conf up holdfast-lab`)
		for _, want := range wants {
			if !strings.Contains(out, want) {
				t.Errorf("node %d: no %q in:\n%s", self, want, out)
			}
		}
	}
}
