package pod

import (
	"context"
	"log/slog"
	"maps"
	"net"
	"strings"
	"sync"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/client-go/dynamic"

	"github.com/holdfast-db/holdfast/internal/sys/statefile"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// rewatchEvery bounds how long an API server that has stopped sending events goes unnoticed.
const rewatchEvery = time.Minute

// peer is where a pod was last seen.
type peer struct {
	IP   string `json:"ip"`
	Node string `json:"node"`
}

// peers remembers the pods' addresses, so that a failover needs neither DNS nor the API server.
// An outdated address is harmless, because every connection verifies the member's certificate.
type peers struct {
	self string
	file statefile.File[map[string]peer] // outlives the container, but not the pod
	log  *slog.Logger

	mu     sync.Mutex
	byName map[string]peer
}

func loadPeers(file, self, ip string, log *slog.Logger) *peers {
	p := &peers{self: self, log: log}
	p.file.Path = file
	if p.byName = p.file.Restore(log); p.byName == nil {
		p.byName = map[string]peer{}
	}
	p.byName[self] = peer{IP: ip, Node: p.byName[self].Node}
	return p
}

func (p *peers) get(name string) (peer, bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	x, ok := p.byName[name]
	return x, ok
}

// resolve leaves the address of a pod that was never seen to DNS.
func (p *peers) resolve(address string) string {
	host, port, _ := net.SplitHostPort(address)
	name, _, _ := strings.Cut(host, ".")
	if x, ok := p.get(name); ok {
		return net.JoinHostPort(x.IP, port)
	}
	return address
}

// observe records a pod's address. The API may still show this pod's own IP from before a reboot.
func (p *peers) observe(name string, x peer) {
	if old, _ := p.get(name); x.IP == "" || x == old || name == p.self && x.IP != old.IP {
		return
	}
	p.mu.Lock()
	p.byName[name] = x
	all := maps.Clone(p.byName)
	p.mu.Unlock()
	p.log.Info("pod address changed", "pod", name, "ip", x.IP)
	if err := p.file.Save(all); err != nil {
		p.log.Warn("cannot save the pod addresses", "err", err)
	}
}

// watch follows the cluster's pods until ctx ends.
func (p *peers) watch(ctx context.Context, pods dynamic.ResourceInterface, cluster string) {
	for failing := false; ; {
		err := p.watchOnce(ctx, pods, "app.kubernetes.io/name=holdfast,holdfast/cluster="+cluster)
		if err != nil && !failing && ctx.Err() == nil {
			p.log.Warn("cannot watch pods; using their last known addresses", "err", err)
		}
		if failing = err != nil; !wait.Sleep(ctx, time.Second) {
			return
		}
	}
}

// watchOnce names no resource version, so the server first sends every existing pod.
func (p *peers) watchOnce(ctx context.Context, pods dynamic.ResourceInterface, selector string) error {
	ctx, cancel := context.WithTimeout(ctx, rewatchEvery)
	defer cancel()
	w, err := pods.Watch(ctx, metav1.ListOptions{LabelSelector: selector})
	if err != nil {
		return err
	}
	defer w.Stop()
	for event := range w.ResultChan() {
		if pod, ok := event.Object.(*unstructured.Unstructured); ok {
			ip, _, _ := unstructured.NestedString(pod.Object, "status", "podIP")
			node, _, _ := unstructured.NestedString(pod.Object, "spec", "nodeName")
			p.observe(pod.GetName(), peer{ip, node})
		}
	}
	return nil
}
