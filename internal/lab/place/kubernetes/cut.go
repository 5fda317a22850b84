package kubernetes

import (
	"context"
	"errors"
	"fmt"
	"net"
	"syscall"
	"time"
)

const (
	probeInterval = 10 * time.Millisecond
	probeTimeout  = 200 * time.Millisecond
	silentProbes  = 3 // unanswered in a row
	// cutTimeout is how long a node may keep answering after the power-off call has returned.
	cutTimeout = time.Minute
)

// Powered reports whether the pod's node has power.
func (p *Pod) Powered() bool {
	p.ns.mu.Lock()
	defer p.ns.mu.Unlock()
	return p.ns.off == "" || p.ns.off != p.object.Spec.NodeName
}

// Off cuts the power of the pod's node.
func (p *Pod) Off(ctx context.Context) (began, confirmed time.Time, err error) {
	if err := p.ns.Refresh(ctx); err != nil {
		return began, confirmed, err
	}
	node, addr := p.Node(), p.Addr()
	began, confirmed, err = timeCut(ctx, func() bool { return answers(ctx, addr) }, func() error {
		_, err := p.ns.site.ask(ctx, request{Op: opOff, Node: node})
		return err
	})
	if err != nil {
		return began, confirmed, fmt.Errorf("power off node %s: %w", node, err)
	}
	p.ns.setOff(node)
	for _, pod := range p.ns.pods {
		if !pod.Powered() {
			pod.endPrograms()
		}
	}
	return began, confirmed, nil
}

// On powers on the node that is off, even if the pod has left it. It does not wait for the boot.
func (p *Pod) On(ctx context.Context) error {
	_, err := p.ns.site.ask(ctx, request{Op: opOn})
	if err == nil {
		p.ns.setOff("")
	}
	return err
}

func (n *Namespace) setOff(node string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.off = node
}

// answers connects to a closed port of a pod. The node's kernel refuses, however busy the pod is.
func answers(ctx context.Context, ip string) bool {
	conn, err := (&net.Dialer{Timeout: probeTimeout}).DialContext(ctx, "tcp", net.JoinHostPort(ip, "9"))
	if err == nil {
		_ = conn.Close()
	}
	return err == nil || errors.Is(err, syscall.ECONNREFUSED)
}

// timeCut calls cut and finds the moment at which it took effect, which may be anywhere
// in a call of many seconds. It lies between the last answered probe and the next one.
func timeCut(ctx context.Context, probe func() bool, cut func() error) (began, confirmed time.Time, err error) {
	for try := 1; ; try++ {
		began = time.Now()
		if probe() {
			break
		} else if try == silentProbes {
			return began, confirmed, errors.New("the pod does not answer on TCP port 9, so the cut cannot be timed; allow all traffic between the lab's namespaces")
		}
	}
	called := make(chan error, 1)
	go func() { called <- cut() }()
	var overdue <-chan time.Time // set once the call has returned
	for missed := 0; overdue == nil || missed < silentProbes; {
		select {
		case err := <-called:
			if err != nil {
				return began, confirmed, err
			}
			overdue = time.After(cutTimeout)
		case <-overdue:
			return began, confirmed, errors.New("the node is still running; check that the power-off command cuts the node named in $NODE")
		case <-ctx.Done():
			return began, confirmed, context.Cause(ctx)
		case <-time.After(probeInterval):
		}
		if sent := time.Now(); probe() {
			began, missed = sent, 0
		} else {
			missed++
			if missed == 1 {
				confirmed = sent.Add(probeInterval) // the probe's time on the way
			}
		}
	}
	return began, confirmed, context.Cause(ctx)
}
