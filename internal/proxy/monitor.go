package proxy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"syscall"
	"time"

	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/proxy/protocol"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

const (
	monitorInterval = time.Second
	// A standby serves its read sessions through this many checks that find it lagging, or unreachable.
	lagChecks, deadChecks = 10, 3
	// probeAfter is how long no client may have connected before the proxy tries the primary itself.
	probeAfter = 5 * time.Second
	// maxReportedAgents keeps a report within api.MaxProxyReport.
	maxReportedAgents = 16
)

// dialResult is the outcome of the last connection to the primary.
type dialResult struct {
	err  error
	term protocol.Term
	at   time.Time
}

func (p *proxy) noteDial(err error) {
	top, _ := p.router.view()
	p.lastDial.Store(&dialResult{err, top.term, time.Now()})
}

// probePrimary keeps an idle proxy from being healthy while a firewall blocks the Postgres port.
func (p *proxy) probePrimary(ctx context.Context, top topology) {
	if last := p.lastDial.Load(); !top.writable() || last != nil && last.term == top.term && time.Since(last.at) < probeAfter {
		return
	}
	address := top.postgres(top.primary)
	c, err := serverDialer.DialContext(ctx, "tcp", address)
	if err == nil {
		_ = c.Close()
	} else {
		err = fmt.Errorf("connect to %s at %s: %w", top.primary, address, cause(err))
	}
	p.lastDial.Store(&dialResult{err, top.term, time.Now()})
}

// problem says why a new client would not reach the primary, or returns "".
func (p *proxy) problem(s routerState) string {
	switch err := p.dialError(s.top); {
	case s.problem != "":
		return s.problem
	case p.pool != nil && !p.pool.HasLogins():
		return "the primary has not sent the roles yet"
	case s.top.rejects != "":
		return "pg_hba.conf rejects every client from " + s.top.rejects + " on " + s.top.primary + "; allow that address in postgres.hba"
	case err != nil:
		return "cannot " + err.Error()
	}
	return ""
}

// dialError returns why the last connection to the current primary failed, or nil.
func (p *proxy) dialError(top topology) error {
	if last := p.lastDial.Load(); last != nil && last.term == top.term {
		return last.err
	}
	return nil
}

// unhealthy is problem, and also covers a proxy that would not hear of a failover, or whose clients fail.
func (p *proxy) unhealthy(s routerState) string {
	problem := p.problem(s)
	if problem == "" && p.pool != nil {
		problem = cmp.Or(p.certificate.problem(time.Now()), p.pool.Problem())
	}
	switch {
	case problem != "":
		return problem
	case s.wentBack != nil:
		return fmt.Sprintf("cannot use the agent of primary %s: %v; %s", s.top.primary, s.wentBack, p.resetAdvice())
	case !slices.Contains(s.connected, s.top.primary):
		return "the agent of primary " + s.top.primary + " is unreachable; connections still go there"
	case s.top.writesFail != "":
		return "writes fail on " + s.top.primary + ": " + s.top.writesFail
	case s.top.full:
		return "Postgres on " + s.top.primary + " has no free connection, or does not answer; see its max_connections"
	case p.pooled.full():
		return fmt.Sprintf("new pooled clients are refused: the proxy's max_connections is %d", p.pooled.limit)
	case p.clients.full():
		return fmt.Sprintf("new unpooled clients are refused: the proxy's max_connections is %d", p.clients.limit)
	}
	return ""
}

func (p *proxy) report() protocol.Report {
	s, c := p.router.state(), p.o.Config
	r := protocol.Report{ID: p.router.id, Host: p.o.Host, Version: p.o.Version, Listen: c.Listen, ReadListen: c.ReadListen, DirectListen: c.DirectListen,
		Epoch: s.top.term.Epoch, Primary: s.top.primary, Problem: p.unhealthy(s), Waiting: int(p.waiting.used.Load()),
		Sessions: s.sessions[portWrite] + s.sessions[portRead] + s.sessions[portPooled]}
	r.Blocked = p.dialError(s.top) != nil
	p.credential.Load().describe(&r)
	if c.Token != "" { // a proxy with a member's certificate reads that member's list
		r.Agents = c.Agents[:min(len(c.Agents), maxReportedAgents)]
	}
	if limit := protocol.MaxReport / 8; len(r.Problem) > limit {
		r.Problem = r.Problem[:limit]
	}
	r.Drained = s.top.drain
	if p.pool != nil {
		status := p.pool.Status()
		r.Waiting, r.Refusals, r.Disconnected = r.Waiting+status.Waiting, status.Refusals, p.disconnects.recent()
		r.Pooler = &protocol.Pooler{Version: protocol.BuiltInPooler, PreparedStatements: true, Isolated: c.PoolSessions == config.IsolatedSessions, Disconnects: true,
			ChannelBinding: p.certificate.current.Load().binding != nil}
		if p.pool.Drained() != s.top.drain {
			r.Drained = 0
		}
	}
	return r
}

// monitor logs lasting problems and keeps the read port's sessions on usable standbys.
func (p *proxy) monitor(ctx context.Context) {
	var lagging, dead map[string]int
	for problems := 0; wait.Sleep(ctx, monitorInterval); {
		p.router.checkLag()
		p.certificate.reload(time.Now())
		p.reloadCredential()
		s := p.router.state()
		p.probePrimary(ctx, s.top)
		if problem := p.unhealthy(s); problem == "" {
			problems = 0
		} else {
			problems++
			if problems%30 == 5 {
				p.log.Warn("proxy is unhealthy", "reason", problem, "hint", p.staleHint())
			}
		}
		nextLagging, nextDead := map[string]int{}, map[string]int{}
		for node, address := range p.router.servers(portRead) {
			if s.top.stale(node, p.router.maxLag) {
				nextLagging[node] = lagging[node] + 1
			}
			if !slices.Contains(s.connected, node) && isSilent(ctx, address) {
				nextDead[node] = dead[node] + 1
			}
			p.router.markStale(node, nextLagging[node] >= lagChecks)
			if nextDead[node] >= deadChecks {
				p.router.resetReaders(node, node+" is unreachable")
			}
		}
		lagging, dead = nextLagging, nextDead
	}
}

// isSilent reports whether a host does not answer at all. A refusal shows that it is alive.
func isSilent(ctx context.Context, address string) bool {
	c, err := serverDialer.DialContext(ctx, "tcp", address)
	if err == nil {
		_ = c.Close()
	}
	_, unresolved := errors.AsType[*net.DNSError](err)
	return err != nil && !unresolved && !errors.Is(err, syscall.ECONNREFUSED)
}

// staleHint explains the way out if a new cluster has taken the place of the one in the state file.
func (p *proxy) staleHint() string {
	p.router.mu.Lock()
	defer p.router.mu.Unlock()
	for _, a := range p.router.agents {
		if _, stale := errors.AsType[staleError](a.err); (stale || errors.Is(a.err, errNotMember)) && p.router.top.primary == "" {
			return p.resetAdvice()
		}
	}
	return "see `holdfast status` on a member"
}

func (p *proxy) resetAdvice() string {
	return "if the cluster was created again or went back to disk images, stop the proxy and delete " + p.o.StateFile
}
