package node

import (
	"testing"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/orchestrator"
	"github.com/holdfast-db/holdfast/internal/node/process"
	"github.com/holdfast-db/holdfast/internal/proxy/protocol"
)

func TestChangeProxies(t *testing.T) {
	issue := func(name, token string) api.ProxyRequest {
		return api.ProxyRequest{Issue: &cluster.ProxyCredential{Name: name, TokenHash: protocol.HashToken(token)}}
	}
	web := []cluster.ProxyCredential{*issue("web", "one").Issue}
	for what, c := range map[string]struct {
		q    api.ProxyRequest
		want int // credentials afterwards; -1 is a refusal
	}{
		"list": {api.ProxyRequest{}, 1}, "another": {issue("jobs", "two"), 2}, "a retry": {issue("web", "one"), 1}, "revoke": {api.ProxyRequest{Revoke: "web"}, 0},
		"a name in use": {issue("web", "two"), -1}, "no token": {issue("jobs", ""), -1}, "no name": {issue("", "two"), -1},
	} {
		if got, err := changeProxies(web, c.q); (err != nil) != (c.want < 0) || err == nil && len(got) != c.want || web[0].Name != "web" {
			t.Errorf("%s: %v, %v", what, got, err)
		}
	}
}

type tokenPlatform struct {
	orchestrator.PlainHost
	token string
}

func (p tokenPlatform) ProxyToken() string { return p.token }

func TestPlatformToken(t *testing.T) {
	for token, want := range map[string]int{"": 0, "secret": 1} {
		l := proxyLink{Process: &process.Process{Options: process.Options{Platform: tokenPlatform{token: token}}}}
		if got := l.withPlatformToken(cluster.ClusterState{}).Proxies; len(got) != want || want == 1 && got[0].TokenHash != protocol.HashToken(token) {
			t.Errorf("token %q: %v", token, got)
		}
	}
}
