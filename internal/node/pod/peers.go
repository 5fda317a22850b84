package pod

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"net"
	"net/netip"
	"strings"
	"sync"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/client-go/dynamic"

	"github.com/holdfast-db/holdfast/internal/sys/statefile"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// rewatchEvery bounds how long an API server that has stopped sending events goes unnoticed.
const rewatchEvery = time.Minute

// lookupTimeout bounds a question to cluster DNS, which may have died with the pod in question.
const lookupTimeout = 2 * time.Second

// errEmptyWatch is a failure because the server always sends at least this pod. After a timeout,
// client-go returns an empty watch and no error.
var errEmptyWatch = errors.New("the API server has sent nothing")

// peer is where a pod was last seen.
type peer struct {
	IP   string `json:"ip"`
	Node string `json:"node"`
	// Outdated is the address that failed before the pod was found at IP. The API may still show it.
	Outdated string `json:"outdated,omitempty"`
}

// peers remembers the pods' addresses, so that a failover needs neither DNS nor the API server.
// An outdated address is harmless, because every connection verifies the member's certificate.
type peers struct {
	self string
	file statefile.File[map[string]peer] // outlives the container, but not the pod
	log  *slog.Logger

	lookup func(ctx context.Context, network, host string) ([]netip.Addr, error)

	saving sync.Mutex // orders updates, without holding up resolve
	mu     sync.Mutex
	byName map[string]peer
}

func loadPeers(file, self, ip string, log *slog.Logger) *peers {
	p := &peers{self: self, log: log, lookup: net.DefaultResolver.LookupNetIP}
	p.file.Path = file
	p.byName = p.file.Restore(log)
	if p.byName == nil {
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

// relocate tries the source of a pod's connection and then DNS, and records the first address
// at which the pod answers.
func (p *peers) relocate(ctx context.Context, address string, heardFrom netip.Addr, answers func(string) bool) {
	host, port, _ := net.SplitHostPort(address)
	name, _, _ := strings.Cut(host, ".")
	failed, _ := p.get(name)
	adopt := func(candidate netip.Addr) bool {
		ip := candidate.Unmap().String()
		if !candidate.IsValid() || ip == failed.IP || !answers(net.JoinHostPort(ip, port)) {
			return false
		}
		p.update(name, func(old peer) peer {
			if old != failed { // the watch was faster
				return old
			}
			return peer{IP: ip, Node: old.Node, Outdated: old.IP}
		})
		return true
	}
	if adopt(heardFrom) {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()
	listed, _ := p.lookup(ctx, "ip", host) // the next failed dial asks again
	for _, ip := range listed {
		if adopt(ip) {
			return
		}
	}
}

// observe records what the API shows of a pod. That may still be an address from before a reboot.
func (p *peers) observe(name string, x peer) {
	p.update(name, func(old peer) peer {
		if x.IP == "" || x.IP == old.Outdated || name == p.self && x.IP != old.IP {
			return old
		}
		return x
	})
}

// update changes and saves a pod's entry.
func (p *peers) update(name string, change func(old peer) peer) {
	p.saving.Lock()
	defer p.saving.Unlock()
	old, _ := p.get(name)
	x := change(old)
	if x == old {
		return
	}
	p.mu.Lock()
	p.byName[name] = x
	all := maps.Clone(p.byName)
	p.mu.Unlock()
	if x.IP != old.IP {
		p.log.Info("pod address changed", "pod", name, "ip", x.IP)
	}
	if err := p.file.Save(all); err != nil {
		p.log.Warn("cannot save the pod addresses", "error", err)
	}
}

// watch follows the cluster's pods until ctx ends.
func (p *peers) watch(ctx context.Context, pods dynamic.ResourceInterface, cluster string) {
	for failing := false; ; {
		err := p.watchOnce(ctx, pods, "app.kubernetes.io/name=holdfast,holdfast/cluster="+cluster)
		if err != nil && !failing && ctx.Err() == nil {
			p.log.Warn("cannot watch pods; finding them by their connections and DNS", "error", err)
		}
		failing = err != nil
		if !wait.Sleep(ctx, time.Second) {
			return
		}
	}
}

// watchOnce first gets every existing pod.
func (p *peers) watchOnce(ctx context.Context, pods dynamic.ResourceInterface, selector string) error {
	ctx, cancel := context.WithTimeout(ctx, rewatchEvery)
	defer cancel()
	w, err := pods.Watch(ctx, metav1.ListOptions{LabelSelector: selector, ResourceVersion: fromCache})
	if err != nil {
		return err
	}
	defer w.Stop()
	err = errEmptyWatch
	for event := range w.ResultChan() {
		if event.Type == watch.Error && err != nil {
			return apierrors.FromObject(event.Object)
		}
		if pod, ok := event.Object.(*unstructured.Unstructured); ok && event.Type != watch.Error {
			ip, _, _ := unstructured.NestedString(pod.Object, "status", "podIP")
			node, _, _ := unstructured.NestedString(pod.Object, "spec", "nodeName")
			p.observe(pod.GetName(), peer{IP: ip, Node: node})
			err = nil
		}
	}
	return err
}
