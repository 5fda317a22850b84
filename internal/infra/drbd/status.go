// Package drbd parses the output of `drbdsetup status` for DRBD 8.4 and 9.
package drbd

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"

	"github.com/charmbracelet/x/ansi"
)

// States that callers test for. Other states keep DRBD's spelling too.
const (
	Primary     = "Primary"
	UpToDate    = "UpToDate"
	Diskless    = "Diskless"
	Connected   = "Connected"
	StandAlone  = "StandAlone"
	Established = "Established"
)

// Resource is one DRBD resource as this node sees it. The JSON names are those
// of `drbdsetup status --json`.
type Resource struct {
	Name      string   `json:"name"`
	Role      string   `json:"role"`
	Suspended bool     `json:"suspended"`
	Devices   []Device `json:"devices"`
	Peers     []Peer   `json:"connections"`
}

// Device is this node's copy of a volume.
type Device struct {
	Volume int    `json:"volume"`
	Disk   string `json:"disk-state"`
	Client bool   `json:"client"` // diskless on purpose, such as a tie-breaker
	Quorum *bool  `json:"quorum"` // nil if not reported; 8.4 has no quorum
}

// Peer is a connection to another node. DRBD 8.4 has at most one, named "peer".
type Peer struct {
	Name       string       `json:"name"`
	Connection string       `json:"connection-state"`
	Role       string       `json:"peer-role"`
	Devices    []PeerDevice `json:"peer_devices"`
}

// PeerDevice is a peer's copy of a volume.
type PeerDevice struct {
	Volume       int     `json:"volume"`
	Replication  string  `json:"replication-state"`
	Disk         string  `json:"peer-disk-state"`
	Client       bool    `json:"peer-client"`
	Done         float64 `json:"percent-resync-done"` // of a running resync
	OutOfSyncKiB int64   `json:"out-of-sync"`         // with --statistics
}

// Replicating reports whether writes reach the peer with no resync pending.
// An online verification does not interrupt replication.
func (d PeerDevice) Replicating() bool {
	return slices.Contains([]string{Established, Connected, "VerifyS", "VerifyT"}, d.Replication)
}

// ParseStatus reads the text form, with or without --verbose and --statistics,
// or DRBD 9's JSON. It returns no resources for empty output.
func ParseStatus(data []byte) ([]Resource, error) {
	const maxEntries = 1_000_000 // each can become a Resource; a real one has about 200
	if bytes.Count(data, []byte("\n"))+bytes.Count(data, []byte(",")) > maxEntries {
		return nil, fmt.Errorf("more than the limit of %d lines and commas; give the status of fewer resources", maxEntries)
	}
	var resources []Resource
	var err error
	if bytes.HasPrefix(bytes.TrimSpace(data), []byte("[")) {
		err = json.Unmarshal(data, &resources)
	} else {
		resources, err = parseText(ansi.Strip(string(data)))
	}
	if err != nil {
		return nil, err
	}
	for i, r := range resources {
		if r.Name == "" || r.Role == "" {
			return nil, fmt.Errorf("entry %d is not a DRBD resource with a name and a role", i+1)
		}
	}
	return resources, nil
}

// parseText relies on the indentation: resources start a line, peers and local
// volumes are indented by two, and drbdsetup wraps long lines with more.
func parseText(text string) ([]Resource, error) {
	var resources []Resource
	margin := -1
	for n, line := range strings.Split(text, "\n") {
		words := strings.Fields(line)
		if len(words) == 0 || strings.HasPrefix(words[0], "#") {
			continue
		}
		indent := strings.Index(line, words[0])
		if margin < 0 {
			margin = indent
		}
		if indent <= margin {
			resources, words = append(resources, Resource{Name: words[0]}), words[1:]
		}
		r := &resources[len(resources)-1]
		if indent > margin && (!strings.Contains(words[0], ":") || indent == margin+2 && strings.HasPrefix(words[0], "node-id:")) {
			r.Peers, words = append(r.Peers, Peer{Name: words[0], Connection: Connected}), words[1:]
		}
		for _, word := range words {
			key, value, ok := strings.Cut(word, ":")
			if !ok || r.set(key, value) != nil {
				return nil, fmt.Errorf("line %d: unexpected %.40q", n+1, word)
			}
		}
	}
	return resources, nil
}

// set ignores unknown keys, because new releases add some.
func (r *Resource) set(key, value string) (err error) {
	if len(r.Peers) > 0 {
		return r.Peers[len(r.Peers)-1].set(key, value)
	}
	device := func() *Device {
		if key == "volume" || len(r.Devices) == 0 { // a sole volume 0 is not numbered
			r.Devices = append(r.Devices, Device{})
		}
		return &r.Devices[len(r.Devices)-1]
	}
	switch key {
	case "role":
		r.Role = value
	case "suspended":
		r.Suspended = value != "no"
	case "volume":
		device().Volume, err = strconv.Atoi(value)
	case "disk":
		device().Disk = value
	case "client":
		device().Client = value == "yes"
	case "quorum":
		device().Quorum = new(value == "yes")
	}
	return err
}

func (p *Peer) set(key, value string) (err error) {
	device := func() *PeerDevice {
		if key == "volume" || len(p.Devices) == 0 {
			p.Devices = append(p.Devices, PeerDevice{Replication: Established})
		}
		return &p.Devices[len(p.Devices)-1]
	}
	switch key {
	case "connection":
		p.Connection = value
	case "role":
		p.Role = value
	case "volume":
		device().Volume, err = strconv.Atoi(value)
	case "replication":
		device().Replication = value
	case "peer-disk":
		device().Disk = value
	case "peer-client":
		device().Client = value == "yes"
	case "done":
		// drbdsetup divides by the device's size, which may be 0.
		if done, bad := strconv.ParseFloat(value, 64); bad == nil && !math.IsNaN(done) {
			device().Done = min(max(done, 0), 100)
		}
	case "out-of-sync":
		device().OutOfSyncKiB, err = strconv.ParseInt(value, 10, 64)
	}
	return err
}

// RunStatus returns the output of `drbdsetup status` on this host.
func RunStatus(ctx context.Context) ([]byte, error) {
	// drbdsetup would load the module, and a check must change nothing.
	if _, err := os.Stat("/proc/drbd"); err != nil {
		return nil, errors.New("the drbd kernel module is not loaded; run this on a DRBD node (after `modprobe drbd`), or give its status with -f")
	}
	for _, name := range []string{"drbdsetup", "/usr/sbin/drbdsetup", "/sbin/drbdsetup"} {
		if _, err := exec.LookPath(name); err != nil {
			continue
		}
		var stderr bytes.Buffer
		command := exec.CommandContext(ctx, name, "status", "--verbose", "--statistics")
		command.Stderr = &stderr
		out, err := command.Output()
		if err != nil {
			return nil, fmt.Errorf("drbdsetup status: %w: %s; try it as root", err, bytes.TrimSpace(stderr.Bytes()))
		}
		return out, nil
	}
	return nil, errors.New("drbdsetup is not installed; install drbd-utils, or run it in the Piraeus satellite pod and pipe its output to -f -")
}
