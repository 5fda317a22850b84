package config

import (
	"strings"
	"testing"
)

func TestWithProxyCredential(t *testing.T) {
	p := DefaultProxy()
	p.Cluster, p.Agents, p.Token, p.CA = "orders", []string{"10.0.0.1:7400"}, "hfp_OLD", "old\nca"
	issued := string(p.Encode("web")) + "pool: true # ours\n"
	for name, text := range map[string]string{
		"as issued": issued,
		"Windows":   "\ufeff" + strings.ReplaceAll(issued, "\n", "\r\n"),
		"quoted":    strings.Replace(issued, "hfp_OLD", `"hfp_OLD"`, 1),
		"ca last":   "format: 1\ncluster: orders\nagents: [10.0.0.1:7400]\npool: true # ours\ntoken: hfp_OLD\nca: \"old\\nca\"",
	} {
		edited, err := WithProxyCredential(name, []byte(text), "hfp_NEW", "new\nca\n")
		if err != nil {
			t.Errorf("%s: %v", name, err)
			continue
		}
		got, err := ParseProxy(name, edited)
		if err != nil || got.Token != "hfp_NEW" || got.CA != "new\nca\n" || !strings.Contains(string(edited), "pool: true # ours") || strings.Contains(string(edited), "hfp_OLD") {
			t.Errorf("%s: %v\n%s", name, err, edited)
		}
	}
}

func TestWithAgents(t *testing.T) {
	const before, after = "format: 1\ncluster: orders\n", "# ours\ntoken: hfp_OLD\nca: old\n"
	for _, agents := range []string{"agents:\n  - \"10.0.0.1:7400\"\n\n  - 10.0.0.2:7400\n", "agents:\r\n- 10.0.0.1:7400\r\n", "agents: [10.0.0.1:7400]\n"} {
		got, err := WithAgents("proxy.yaml", []byte(before+agents+after), []string{"[::1]:7400", "b:7400"})
		if want := before + "agents:\n  - \"[::1]:7400\"\n  - \"b:7400\"\n" + after; err != nil || string(got) != want {
			t.Errorf("%q: %v\n%s", agents, err, got)
		}
	}
	if got, err := WithAgents("proxy.yaml", []byte("{cluster: orders, agents: [a:7400], token: hfp_OLD, ca: old}"), []string{"b:7400"}); err == nil {
		t.Errorf("an unknown layout became %s", got)
	}
}
