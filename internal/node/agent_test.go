package node

import (
	"bytes"
	"errors"
	"log/slog"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/node/transport"
)

// TestUnknownIsNotEmpty: a look that could not read the WAL never reaches the core,
// which would throw the directory away.
func TestUnknownIsNotEmpty(t *testing.T) {
	unread := cluster.Postgres{Exists: true, Running: true}
	read := cluster.Postgres{Exists: true, History: []cluster.Branch{{Timeline: 1}}}
	if e := knownOnly(cluster.PostgresSeen{Postgres: unread}); e != nil {
		t.Errorf("an unread directory reaches the core: %+v", e)
	}
	if e := knownOnly(cluster.Done{ID: 1, OK: true, Postgres: &unread}); e.(cluster.Done).Postgres != nil || !e.(cluster.Done).OK {
		t.Errorf("an answer with an unread directory: %+v", e)
	}
	for _, p := range []cluster.Postgres{read, {}, {Exists: true, NeedsClone: true}} {
		if e := knownOnly(cluster.PostgresSeen{Postgres: p}); e == nil {
			t.Errorf("the core is not told of %+v", p)
		}
	}
}

// TestFailedRebuild: why a directory could not be copied is told as a warning, once,
// and kept until a copy succeeds or the standby streams.
func TestFailedRebuild(t *testing.T) {
	var log bytes.Buffer
	a := newObservations(&process{c: &config.Node{State: t.TempDir()}, log: slog.New(slog.NewTextHandler(&log, nil))})
	done := func(d cluster.Done) {
		var err error
		if !d.OK {
			err = errors.New(d.Why)
		}
		a.recordRebuild(d.ID, time.Second, err)
		a.recordEvent(d)
	}
	done(cluster.Done{ID: 9, Why: "connection refused"})
	if f := a.now().failed; f != nil {
		t.Errorf("a first attempt that failed at once, as when the primary starts: %+v", f)
	}
	done(cluster.Done{ID: 1, Why: "no space\n  left"})
	if f := a.now().failed; f == nil || f.Why != "no space left" || f.At.IsZero() {
		t.Errorf("kept: %+v", f)
	}
	if s := log.String(); strings.Count(s, "no space") != 1 || !strings.Contains(s, "level=WARN") {
		t.Errorf("the log says\n%s", s)
	}
	done(cluster.Done{ID: 2, OK: true})
	if f := a.now().failed; f != nil {
		t.Errorf("after a copy that succeeded: %+v", f)
	}
	done(cluster.Done{ID: 3, Why: "again"})
	done(cluster.Done{ID: 4, Why: "again"})
	a.recordEvent(cluster.PostgresSeen{Postgres: cluster.Postgres{Exists: true, Upstream: "a"}})
	if f := a.now().failed; f != nil {
		t.Errorf("while it streams: %+v", f)
	}
}

// TestUnheard: who has to carry out an order and does not answer is named, without
// the address of a request.
func TestUnheard(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	_ = l.Close()
	a := &adminServer{process: &process{self: "b"}, obs: &observations{}, client: transport.NewClient("b", []cluster.NodeID{"a", "b"}, map[cluster.NodeID]string{"a": l.Addr().String()}, nil)}
	a.obs.latest.ClusterState.Primary.Node = "a"
	_, err = a.command(t.Context(), cluster.Command{Kind: cluster.Switchover})
	if err == nil || err.Error() != "this command must run on a, which is unreachable (connection refused)" {
		t.Errorf("%v", err)
	}
}

// TestSpare: a directory may go before there is another only while somebody alive beside
// the primary has what was confirmed, or a person gave it up.
func TestSpare(t *testing.T) {
	b := cluster.Member{Node: "b", Incarnation: 2}
	a := &rebuilds{&process{self: "c", timing: cluster.Timing{Suspect: time.Second}}, &observations{heartbeats: map[cluster.NodeID]heartbeat{}}}
	a.obs.latest.ClusterState = cluster.ClusterState{Primary: cluster.Member{Node: "a", Incarnation: 1}, Nodes: []cluster.Node{{ID: "c"}}}
	is := func(what string, want bool) {
		t.Helper()
		if a.mayDeleteFirst() != want {
			t.Errorf("%s: %v", what, !want)
		}
	}
	is("the primary is alone", false)
	a.obs.latest.ClusterState.S = []cluster.Member{b}
	is("b was never heard", false)
	a.obs.heartbeats["b"] = heartbeat{cluster.Heartbeat{Member: b}, time.Now()}
	is("b is there", true)
	a.obs.heartbeats["b"] = heartbeat{cluster.Heartbeat{Member: b}, time.Now().Add(-time.Minute)}
	is("b is silent", false)
	a.obs.latest.ClusterState.Nodes[0].Reinit = true
	is("a person gave it up", true)
}
