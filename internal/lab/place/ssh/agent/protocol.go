// Package agent is the process that the ssh place runs on each server, and its client.
//
// A connection is mutual TLS with yamux on top. Each stream carries one request.
// Both ends are the same release, so the protocol has no compatibility rules.
package agent

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/netip"
	"os"
	"syscall"
	"time"

	"github.com/hashicorp/yamux"

	"github.com/holdfast-db/holdfast/internal/infra/pki"
	"github.com/holdfast-db/holdfast/internal/lab/place"
)

// What a run keeps on a server.
const (
	WorkDir    = "/var/lib/holdfast-lab"
	Program    = WorkDir + "/holdfast"
	ConfigFile = WorkDir + "/agent.json"
	// Subdir is the only entry that the agent creates or removes in a disk's directory.
	Subdir = "holdfast-lab"
)

// Version is that of Config and the protocol.
const Version = 1

// Config is the contents of ConfigFile.
type Config struct {
	Version  int            `json:"version"`
	Listen   netip.AddrPort `json:"listen"`
	SSHPort  int            `json:"ssh_port"`
	Identity pki.Identity   `json:"identity"`
	Disks    []Disk         `json:"disks"`
	// AbandonAfter is how long the agent waits without a client before it cleans up and exits.
	AbandonAfter   time.Duration `json:"abandon_after_ns"`
	Sysrq          bool          `json:"sysrq"`
	LauncherBootID string        `json:"launcher_boot_id"`
}

// Disk is a directory that the user named.
type Disk struct {
	Dir        string `json:"dir"`
	MountPoint string `json:"mount_point"` // of its file system when the run began
	Created    bool   `json:"created"`     // by the lab, which therefore removes it
}

type operation string

const (
	// On the server.
	opFormat    operation = "format"
	opFirewall  operation = "firewall"
	opHeartbeat operation = "heartbeat"
	opSysrq     operation = "sysrq"
	opBoot      operation = "boot"
	opHalt      operation = "halt"
	opStdin     operation = "stdin"  // the stream becomes the input of a later run or start
	opAccept    operation = "accept" // the stream becomes a connection that a listener announced
	opSignal    operation = "signal"
	// In a sandbox.
	opHosts  operation = "hosts"
	opFreeze operation = "freeze"
	opThaw   operation = "thaw"
	opLimit  operation = "limit"
	opRun    operation = "run"
	opStart  operation = "start"
	opPut    operation = "put"
	opGet    operation = "get"
	opDial   operation = "dial"
	opListen operation = "listen"
)

type request struct {
	Op      operation
	Sandbox int      `json:",omitempty"`
	ID      int      `json:",omitempty"` // of a process or a waiting connection
	Name    string   `json:",omitempty"`
	Hosts   string   `json:",omitempty"`
	Path    string   `json:",omitempty"`
	Perm    uint32   `json:",omitempty"`
	Bytes   int64    `json:",omitempty"`
	Signal  int      `json:",omitempty"`
	Network string   `json:",omitempty"`
	Addr    string   `json:",omitempty"`
	Command command  `json:",omitzero"`
	Rules   Firewall `json:",omitzero"`
}

type command struct {
	Path, Dir      string
	Args, Env      []string
	Root           bool
	Stdout, Stderr bool // the caller reads them
	Combined       bool // and they are one writer
}

type reply struct {
	Error  *wireError `json:",omitempty"`
	ID     int        `json:",omitempty"`
	Pid    int        `json:",omitempty"`
	Local  string     `json:",omitempty"`
	Remote string     `json:",omitempty"`
	Layout Layout     `json:",omitzero"`
}

// Layout is what programs in a sandbox see.
type Layout struct {
	DataDir, RunDir, User string
	AgentID               string // differs for each agent process
}

// wireError keeps the causes that callers of place.Host look for.
type wireError struct {
	Text      string
	Exit      *place.ExitError
	Errno     syscall.Errno
	Sentinels uint // a bit for each of sentinels
}

var sentinels = []error{place.ErrNoPower, fs.ErrNotExist, os.ErrProcessDone, context.DeadlineExceeded}

func encodeError(err error) *wireError {
	if err == nil {
		return nil
	}
	w := &wireError{Text: err.Error()}
	_, _ = errors.As(err, &w.Exit), errors.As(err, &w.Errno)
	for i, s := range sentinels {
		if errors.Is(err, s) {
			w.Sentinels |= 1 << i
		}
	}
	return w
}

func (w *wireError) Error() string { return w.Text }

func (w *wireError) Unwrap() (causes []error) {
	if w.Exit != nil {
		causes = append(causes, w.Exit)
	}
	if w.Errno != 0 {
		causes = append(causes, w.Errno)
	}
	for i, s := range sentinels {
		if w.Sentinels&(1<<i) != 0 {
			causes = append(causes, s)
		}
	}
	return causes
}

// A frame is its kind, a 32-bit length and at most maxFrame bytes.
const (
	frameJSON byte = iota
	frameStdout
	frameStderr

	maxFrame = 8 << 20
)

func frame(kind byte, data []byte) []byte {
	return append(binary.BigEndian.AppendUint32([]byte{kind}, uint32(len(data))), data...)
}

func send[T request | reply](w io.Writer, message T) error {
	data, err := json.Marshal(message)
	if err == nil {
		_, err = w.Write(frame(frameJSON, data))
	}
	return err
}

// receive returns the next message, and copies the output before it to stdout and
// stderr, which may be nil. It reads nothing beyond the message.
func receive[T request | reply](r io.Reader, stdout, stderr io.Writer) (message T, err error) {
	for {
		var head [5]byte
		if _, err := io.ReadFull(r, head[:]); err != nil {
			return message, err
		}
		size := binary.BigEndian.Uint32(head[1:])
		if size > maxFrame {
			return message, fmt.Errorf("a frame of %d bytes exceeds the limit of %d", size, maxFrame)
		}
		data := make([]byte, size)
		if _, err := io.ReadFull(r, data); err != nil {
			return message, err
		}
		switch kind := head[0]; {
		case kind == frameJSON:
			err := json.Unmarshal(data, &message)
			return message, err
		case kind == frameStdout && stdout != nil:
			_, _ = stdout.Write(data)
		case kind == frameStderr && stderr != nil:
			_, _ = stderr.Write(data)
		}
	}
}

func muxConfig() *yamux.Config {
	c := yamux.DefaultConfig()
	c.LogOutput = io.Discard
	c.ConnectionWriteTimeout = 90 * time.Second // also how late a keepalive may be
	c.StreamOpenTimeout = 0
	return c
}
