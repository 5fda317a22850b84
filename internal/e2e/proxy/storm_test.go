package proxy

import (
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/prometheus/procfs"

	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// The proxy shares half a CPU with 100 busy processes of the application. Its clients must only get slow.
func TestBusyProxyHostEndsNoSession(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := clustertest.Start(t, clustertest.Options{})
	direct, pooled := c.StartProxy(c.IssueProxy("web")), c.StartProxy(c.IssueProxy("jobs"), "--pool")
	sessions := []*pgconn.PgConn{mustConnect(t, direct.Listen, ""), mustConnect(t, pooled.Listen, "")}
	host, hogs := []int{direct.Process.Pid, pooled.Process.Pid}, testenv.Burn(t, 100)
	all, _ := procfs.AllProcs()
	for _, p := range all {
		if stat, err := p.Stat(); err == nil && stat.PPID == pooled.Process.Pid {
			host = append(host, p.PID)
		}
	}
	testenv.LimitCPU(t, 500, append(host, hogs...)...)
	for _, pid := range hogs {
		_ = syscall.Kill(pid, syscall.SIGCONT)
	}
	for began := time.Now(); time.Since(began) < testenv.StormLength(); {
		for _, session := range sessions {
			mustQuery(t, session, "SELECT 1")
		}
		for _, p := range []*clustertest.Proxy{direct, pooled} {
			session := mustConnect(t, p.Listen, "")
			mustQuery(t, session, "SELECT 1")
			_ = session.Close(t.Context())
		}
	}
}
