package kubernetes

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"slices"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/holdfast-db/holdfast/internal/infra/kube"
	"github.com/holdfast-db/holdfast/internal/lab/place"
)

// Binding says which container a host is.
type Binding struct {
	Pod, Container string
	DataDir        string    // on its volume
	RunDir         string    // writable; holdfast is copied there when it is first run
	Log            io.Writer // receives the container's log at the end
}

// Pod is a place.Host and place.PowerCycler for a pod of a fixed name. Unlike other
// hosts, its address and node change, and its programs never run as root. It dials
// from the client pod, and only the client can listen.
type Pod struct {
	ns      *Namespace
	name    string
	binding Binding
	exec    executor

	object podObject       // as of the last refresh
	life   context.Context // of its programs and connections
	end    context.CancelFunc
}

func newPod(ns *Namespace, name string) *Pod {
	p := &Pod{ns: ns, name: name}
	p.life, p.end = context.WithCancel(context.Background())
	p.exec = func(ctx context.Context, argv []string, stdin io.Reader, stdout, stderr io.Writer) error {
		return ns.site.api.Exec(ctx, p.container(), argv, stdin, stdout, stderr)
	}
	return p
}

// Bind ties the host to a pod, which need not exist yet.
func (p *Pod) Bind(b Binding) { p.binding = b }

// Name is the host's name in the lab.
func (p *Pod) Name() string { return p.name }

// PodName is the pod's name in Kubernetes.
func (p *Pod) PodName() string { return p.binding.Pod }

// Addr is the pod's IP address at the last refresh.
func (p *Pod) Addr() string { return p.state().Status.PodIP }

// Node is the pod's node at the last refresh.
func (p *Pod) Node() string { return p.state().Spec.NodeName }

// Disposable reports whether the pod's node may lose power.
func (p *Pod) Disposable() bool { return slices.Contains(p.ns.site.Disposable, p.Node()) }

// DataDir implements place.Host.
func (p *Pod) DataDir() string { return p.binding.DataDir }

// RunDir implements place.Host.
func (p *Pod) RunDir() string { return p.binding.RunDir }

// User implements place.Host.
func (p *Pod) User() string { return "postgres" }

func (p *Pod) container() kube.Container {
	return kube.Container{Namespace: p.ns.Name, Pod: p.binding.Pod, Name: p.binding.Container}
}

func (p *Pod) state() podObject {
	p.ns.mu.Lock()
	defer p.ns.mu.Unlock()
	return p.object
}

// lifetime returns a context that ends with the pod's power.
func (p *Pod) lifetime() (context.Context, error) {
	if !p.Powered() {
		return nil, fmt.Errorf("pod %s: %w", p.PodName(), place.ErrNoPower)
	}
	p.ns.mu.Lock()
	defer p.ns.mu.Unlock()
	return p.life, nil
}

func (p *Pod) endPrograms() {
	p.ns.mu.Lock()
	defer p.ns.mu.Unlock()
	p.end()
	p.life, p.end = context.WithCancel(context.Background())
}

// Delete deletes the pod with its normal grace period and does not wait.
func (p *Pod) Delete(ctx context.Context) error {
	return p.ns.Resource(pods).Delete(ctx, p.PodName(), metav1.DeleteOptions{})
}

// Put implements place.Host.
func (p *Pod) Put(ctx context.Context, path string, data []byte, perm uint32) error {
	if _, err := p.lifetime(); err != nil {
		return err
	}
	return put(ctx, p.exec, path, bytes.NewReader(data), int64(len(data)), perm)
}

// Get implements place.Host.
func (p *Pod) Get(ctx context.Context, path string) ([]byte, error) {
	data, err := p.Run(ctx, place.Cmd{Path: "/bin/sh", Args: []string{"-c", `[ -e "$0" ] || exit 44; exec cat "$0"`, path}, Dir: "/"})
	if exit, ok := errors.AsType[*place.ExitError](err); ok && exit.Code == 44 {
		err = &fs.PathError{Op: "read", Path: path, Err: fs.ErrNotExist}
	}
	return data, err
}

// Dial implements place.Host for TCP.
func (p *Pod) Dial(ctx context.Context, network, addr string) (net.Conn, error) {
	life, err := p.lifetime()
	if err != nil {
		return nil, err
	}
	if network != "tcp" {
		return nil, fmt.Errorf("dial %s in pod %s: %w", addr, p.PodName(), errors.ErrUnsupported)
	}
	conn, err := new(net.Dialer).DialContext(ctx, network, addr)
	if err == nil {
		context.AfterFunc(life, func() { _ = conn.Close() })
	}
	return conn, err
}

// Listen implements place.Host for the client.
func (p *Pod) Listen(ctx context.Context, network, addr string) (net.Listener, error) {
	if p != p.ns.client {
		return nil, fmt.Errorf("listen in pod %s: %w", p.PodName(), errors.ErrUnsupported)
	}
	return new(net.ListenConfig).Listen(ctx, network, addr)
}
