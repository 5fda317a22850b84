package deploy

import (
	"errors"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/node/api"
)

func healthy() status {
	return status{Primary: "a", Open: true, FailoverReady: true, Members: []api.Member{
		{Node: "a", Role: "primary", Answers: true},
		{Node: "b", Role: "standby", State: "streaming", Answers: true, InS: true},
		{Node: "c", Role: "standby", State: "streaming", Answers: true, InS: true},
		{Node: "r", Role: "reader", State: "streaming", Answers: true},
		{Node: "w", Role: "witness", Answers: true},
	}}
}

func TestUnready(t *testing.T) {
	for want, change := range map[string]func(*status){
		"":                        func(*status) {},
		"the agent of w":          func(s *status) { s.Members[4].Answers = false },
		"r to stream":             func(s *status) { s.Members[3].State = "stopped" },
		"b to become synchronous": func(s *status) { s.Members[1].InS = false }, // a failover to c would still be ready
		"unfence c":               func(s *status) { s.Members[2].Fenced = true },
		"accepts writes":          func(s *status) { s.Open = false },
		"(paused)":                func(s *status) { s.FailoverReady, s.FailoverReason = false, "paused" },
	} {
		s := healthy()
		change(&s)
		if got := s.unready(); !strings.Contains(got, want) || (got == "") != (want == "") {
			t.Errorf("waiting for %q, want %q", got, want)
		}
	}
	single := healthy()
	single.Members, single.FailoverReady = single.Members[:1], false
	if got := single.unready(); got != "" {
		t.Errorf("a single node waits for %s", got)
	}
}

func TestUpgradeOrder(t *testing.T) {
	s := healthy()
	order := func() (names string) {
		var nodes []*node
		for _, m := range s.Members {
			nodes = append(nodes, &node{Member: config.Member{Name: m.Node}})
		}
		for _, n := range s.inUpgradeOrder(nodes) {
			names += n.Name
		}
		return names
	}
	if got := order(); got != "wrbca" {
		t.Errorf("the order is %s", got)
	}
	s.Members[2].Answers = false
	if got := order(); got != "cwrba" || s.unhealthy("c") != "" || s.unhealthy("b") == "" {
		t.Errorf("with c down, the order is %s, and b waits for %q", got, s.unhealthy("b"))
	}
}

func TestCheckVersions(t *testing.T) {
	for version, refused := range map[string]bool{
		"": false, "1.1.0": false, "1.1.0+dev": false, "1.10.0": false, "2.0.0": false, "1.1.0+git20270105104500.018d9c97.dirty": false, "10.2.0": false,
		"1.0.0": true, "1.0.0+dev": true, "dev": true, "f7e337f": true, "117dbc9a": true, "17a95f6-dirty": true, "v0.4.0": true,
	} {
		s := healthy()
		s.Members[1].Version = version
		if err := s.checkVersions(); errors.Is(err, ErrRefused) != refused {
			t.Errorf("version %q: %v", version, err)
		}
	}
}
