package config

import (
	"reflect"
	"strings"
	"testing"
)

func issuedProxy() *Proxy {
	p := DefaultProxy()
	p.Cluster, p.Agents, p.Token, p.CA = "no", []string{"10.0.0.1:7400", "[fd00::1]:7400"}, ProxyTokenPrefix+"SECRET", "-----BEGIN\nabc\n-----END\n"
	return p
}

func TestProxyFile(t *testing.T) {
	text := string(issuedProxy().Encode("web"))
	if got, err := ParseProxy("f", []byte(text)); err != nil || !reflect.DeepEqual(got, issuedProxy()) || !IsProxyFile([]byte(text)) {
		t.Errorf("%+v, %v", got, err)
	}
	_, settings, _ := strings.Cut(text, "settings.\n")
	if got, err := ParseProxy("f", []byte(strings.Replace(text, settings, strings.ReplaceAll(settings, "\n# ", "\n"), 1))); err != nil || !got.Pool || got.HTTP.Listen == "" {
		t.Errorf("with the comments removed: %+v, %v", got, err)
	}
	for added, want := range map[string]string{
		"read_listen: 127.0.0.1:6432": "already used by listen", "read_listen: ':1'": "name the host", "direct_listen: 127.0.0.1:1": "turn on pool",
		"http: {listen: '0.0.0.0:1'}": "http.token", "hold_timeout: 2h": "out of range", "max_lag: lots": "invalid size", "pool_size: -1": "out of range",
		"pool_tls: {cert: a}": "both cert and key", "tokn: hfp_SECRET": "unknown key",
	} {
		if _, err := ParseProxy("f", []byte(text+added)); err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "SECRET") {
			t.Errorf("%s: %v", added, err)
		}
	}
}

func TestProxyFlagErrorsNameTheFlag(t *testing.T) {
	p := issuedProxy()
	p.HTTP.Listen = "7481"
	if err := p.ValidateFlags(); err == nil || !strings.HasPrefix(err.Error(), `--http-listen: invalid address "7481"`) {
		t.Error(err)
	}
}

func FuzzParseProxy(f *testing.F) {
	f.Add(issuedProxy().Encode("web"))
	f.Fuzz(func(t *testing.T, data []byte) {
		if p, err := ParseProxy("f", data); err == nil && (p.Token+p.TokenFile == "" || p.validate() != nil) {
			t.Errorf("accepted %+v", p)
		}
	})
}
