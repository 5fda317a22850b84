package kubernetes

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"path"
	"slices"
	"sync"
	"time"

	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/dynamic"

	"github.com/holdfast-db/holdfast/internal/infra/kube"
	"github.com/holdfast-db/holdfast/internal/lab/place"
)

// site is the runner's view, in the client pod.
type site struct {
	handoff
	api      *kube.Client
	launcher place.Call
}

func join(_ context.Context, data []byte, launcher place.Call) (_ place.Site, err error) {
	s := &site{launcher: launcher}
	if err := json.Unmarshal(data, &s.handoff); err != nil {
		return nil, err
	}
	s.api, err = kube.Connect(kube.Options{})
	return s, err
}

func (s *site) Info() place.Info                              { return s.handoff.Info }
func (s *site) Close(context.Context) error                   { return nil }
func (s *site) NewPlace(context.Context) (place.Place, error) { return &Namespace{site: s}, nil }

func (s *site) ask(ctx context.Context, req request) ([]byte, error) {
	data, err := json.Marshal(req)
	if err != nil {
		return nil, err
	}
	return s.launcher(ctx, data)
}

// Namespace is the place of one deployment. A setup creates its objects here and
// binds each of its hosts to one of the resulting pods.
type Namespace struct {
	Name                      string
	Image                     string // a CloudNativePG PostgreSQL image
	StorageClass, StorageSize string

	site   *site
	pods   []*Pod
	client *Pod

	mu  sync.Mutex // also guards the pods' state
	off string     // the node without power
}

// Of returns the namespace and the pods behind a setup's hosts.
func Of(hosts []place.Host) (*Namespace, []*Pod, error) {
	pod, ok := hosts[0].(*Pod)
	if !ok {
		return nil, nil, errors.New("this setup needs the place kubernetes")
	}
	return pod.ns, pod.ns.pods, nil
}

// Facts implements place.Place.
func (n *Namespace) Facts() place.Facts { return n.site.Info().Facts }

// Acquire implements place.Place. Only the client host is usable before Pod.Bind.
func (n *Namespace) Acquire(ctx context.Context, specs []place.HostSpec) (hosts []place.Host, err error) {
	s := n.site
	name, err := s.ask(ctx, request{Op: opNamespace})
	if err != nil {
		return nil, err
	}
	n.Name, n.Image, n.StorageSize, n.StorageClass = string(name), s.Image, s.StorageSize, s.StorageClasses[specs[0].Disk]
	for _, spec := range specs {
		pod := newPod(n, spec.Name)
		hosts = append(hosts, pod)
		if spec.Name != place.ClientHost {
			n.pods = append(n.pods, pod)
			continue
		}
		n.client = pod
		pod.exec, pod.binding.RunDir = execLocal, labDir
		pod.object.Spec.NodeName, pod.object.Status.PodIP = s.ClientNode, s.ClientAddr
	}
	return hosts, n.awaitNodes(ctx)
}

// Release saves the pods' logs. The launcher restores power and deletes the namespace
// before the next deployment or when the run ends, even if the runner has died.
func (n *Namespace) Release(ctx context.Context) error {
	const logLines = 10_000
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	for _, p := range n.pods {
		p.endPrograms()
		if log := p.binding.Log; log != nil && p.Powered() {
			if err := n.site.api.Log(ctx, p.container(), logLines, log); err != nil {
				_, _ = fmt.Fprintln(log, err)
			}
		}
		p.binding.Log = nil
	}
	if n.client != nil {
		n.client.endPrograms()
	}
	return nil
}

// Resource returns the API for one kind of object in the namespace.
func (n *Namespace) Resource(r schema.GroupVersionResource) dynamic.ResourceInterface {
	return n.site.api.Resource(r).Namespace(n.Name)
}

// Create creates the objects of a YAML text/template, whose function json quotes a value.
func (n *Namespace) Create(ctx context.Context, manifest string, data any) error {
	return create(ctx, n.site.api, n.Name, manifest, data)
}

// StartApplication runs the first host as a StatefulSet's idle pod with a volume,
// for a program that embeds its database.
func (n *Namespace) StartApplication(ctx context.Context, log io.Writer) error {
	if err := n.Create(ctx, `{{template "application" .}}`, n); err != nil {
		return err
	}
	pod := n.pods[0]
	// holdfast is kept on the volume, so that no upload counts as downtime.
	pod.Bind(Binding{Pod: "app-0", Container: "lab", DataDir: path.Join(labDir, "data"), RunDir: labDir, Log: log})
	if err := Await(ctx, "the application's pod", func() error { return n.Ready(ctx) }); err != nil {
		return err
	}
	_, err := pod.Run(ctx, place.Cmd{Path: "mkdir", Args: []string{"-p", pod.DataDir()}, Dir: "/"})
	return err
}

// Secret returns one value of a Secret.
func (n *Namespace) Secret(ctx context.Context, name, key string) (string, error) {
	secret, err := kube.Get[struct{ Data map[string][]byte }](ctx, n.Resource(secrets), name)
	return string(secret.Data[key]), err
}

// ServiceIP returns a Service's cluster IP. Clients use it instead of the name,
// because the DNS server may be on the node that loses power.
func (n *Namespace) ServiceIP(ctx context.Context, name string) (string, error) {
	service, err := kube.Get[struct{ Spec struct{ ClusterIP string } }](ctx, n.Resource(services), name)
	return service.Spec.ClusterIP, err
}

// Operators waits until a CloudNativePG operator is ready and returns all that are.
func (n *Namespace) Operators(ctx context.Context) (found []Operator, err error) {
	err = Await(ctx, "the CloudNativePG operator", func() error {
		data, err := n.site.ask(ctx, request{Op: opOperators})
		if err != nil {
			return err
		}
		if err := json.Unmarshal(data, &found); err != nil || len(found) > 0 {
			return err
		}
		return errors.New("none of its pods is ready")
	})
	return found, err
}

// NodeAffinity is a pod's spec.affinity.nodeAffinity.
type NodeAffinity struct {
	Preferred []preference `json:"preferredDuringSchedulingIgnoredDuringExecution"`
}

type preference struct {
	Weight int          `json:"weight"`
	Term   selectorTerm `json:"preference"`
}

// NodeAffinity prefers disposable nodes, and then those without the client or in avoid.
// It requires none, so that a failover has the choices that it would have in production.
func (n *Namespace) NodeAffinity(avoid ...string) (a NodeAffinity) {
	prefer := func(weight int, r requirement) {
		r.Key = "metadata.name"
		a.Preferred = append(a.Preferred, preference{weight, selectorTerm{MatchFields: []requirement{r}}})
	}
	for _, node := range n.site.Disposable {
		prefer(100, requirement{Operator: "In", Values: []string{node}})
	}
	for _, node := range append([]string{n.site.ClientNode}, avoid...) {
		prefer(40, requirement{Operator: "NotIn", Values: []string{node}})
	}
	return a
}

// Refresh reads the node, address and state of every bound pod.
func (n *Namespace) Refresh(ctx context.Context) error {
	_, err := n.refresh(ctx)
	return err
}

func (n *Namespace) refresh(ctx context.Context) ([]podObject, error) {
	all, err := kube.List[podObject](ctx, n.Resource(pods), "")
	if err != nil {
		return nil, err
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, p := range n.pods {
		if i := slices.IndexFunc(all, func(o podObject) bool { return o.Name == p.binding.Pod && o.Spec.NodeName != "" }); i >= 0 {
			p.object = all[i]
			continue
		}
		// It keeps its last node until it is scheduled again.
		p.object.Name, p.object.Status.Phase, p.object.Status.Conditions = p.binding.Pod, "not scheduled", nil
	}
	return all, nil
}

// Ready refreshes the pods and returns an error unless all are ready. Kubernetes
// keeps reporting a pod as ready for most of a minute after its node lost power.
func (n *Namespace) Ready(ctx context.Context) error {
	all, err := n.refresh(ctx)
	if err != nil {
		return err
	}
	for _, o := range all { // a job's pod may be what an instance waits for
		if o.Status.Phase == "Pending" {
			return o.notReady()
		}
	}
	for _, p := range n.pods {
		if err := p.state().notReady(); err != nil {
			return err
		}
	}
	return nil
}

// awaitNodes waits until the nodes that the lab may have cut accept pods.
func (n *Namespace) awaitNodes(ctx context.Context) error {
	return Await(ctx, "the nodes", func() error {
		all, err := kube.List[nodeObject](ctx, n.site.api.Resource(nodes), "")
		for _, node := range all {
			if slices.Contains(n.site.Disposable, node.Name) && !node.schedulable() {
				return fmt.Errorf("node %s is not ready or has a taint", node.Name)
			}
		}
		return err
	})
}
