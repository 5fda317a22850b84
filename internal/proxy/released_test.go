package proxy

import (
	"bytes"
	"path/filepath"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/infra/pki"
	"github.com/holdfast-db/holdfast/internal/proxy/protocol"
	"github.com/holdfast-db/holdfast/internal/testutil/released"
)

// The files are from a cluster in epoch 2, with the primary b, after d replaced c.

func TestReleasedState(t *testing.T) {
	released.EachWith(t, "proxy", func(t *testing.T, r released.Release) {
		name := filepath.Base(must(filepath.Glob(r.Copy(t, "proxy/state") + "/*"))[0])
		released.Decode[storedState](t, r.Read(t, "proxy/state/"+name))
		top := must(loadState(r.Copy(t, "proxy/state") + "/" + name))
		if m := top.members; top.term != (protocol.Term{Epoch: 2}) || len(m.Hosts) != 3 || m.Hosts[2].Name != "d" || m.Hosts[2].Postgres == "" || len(m.Removed) != 1 {
			t.Errorf("term %+v, members %+v", top.term, m)
		}
	})
}

func TestReleasedMessages(t *testing.T) {
	released.EachWith(t, "proxy", func(t *testing.T, r released.Release) {
		c := must(config.ParseProxy("proxy.yaml", r.Read(t, "proxy/proxy.yaml")))
		must(pki.ProxyClientTLS([]byte(c.CA)))
		hello := readReleased[protocol.Hello](t, r, "proxy/hello.json", protocol.MaxReport)
		version := "1."
		if r.Before(released.V1) { // these report their commit
			version = string(r)
		}
		if hello.Protocol != protocol.Version || hello.Token != c.Token || !strings.HasPrefix(hello.Report.Version, version) || hello.Report.Pooler == nil {
			t.Errorf("protocol %d, report %+v, or another token than proxy.yaml's", hello.Protocol, hello.Report)
		}
		u := readReleased[protocol.Update](t, r, "proxy/update.json", protocol.MaxUpdate)
		if u.Protocol != protocol.Version || u.Term.Epoch != 2 || u.Primary != "b" || !u.Open || len(u.Members.Hosts) != 3 ||
			len(u.Streaming) != 2 || len(u.ReplayLag) != 2 || u.Logins == nil || u.Logins.Verifiers["app"] == "" {
			t.Errorf("update %+v", u)
		}
		must(pki.ParseCertificates(u.ServerRoots))
	})
}

func readReleased[T protocol.Hello | protocol.Update](t *testing.T, r released.Release, name string, limit int) T {
	released.Decode[T](t, r.Read(t, name))
	return must(protocol.Read[T](protocol.Lines(bytes.NewReader(r.Read(t, name)), limit)))
}
