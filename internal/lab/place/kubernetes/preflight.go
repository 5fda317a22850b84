package kubernetes

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/url"
	"slices"
	"strings"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"github.com/holdfast-db/holdfast/internal/infra/kube"
	"github.com/holdfast-db/holdfast/internal/infra/remote"
	"github.com/holdfast-db/holdfast/internal/lab/place"
)

// layout is what a run uses of the cluster.
type layout struct {
	nodes      []nodeObject
	client     nodeObject
	disposable []string          // the nodes that may lose power
	classes    map[string]string // a description of each disk in use
}

func (p *provider) Preflight(ctx context.Context, needs place.Needs) error {
	_, err := p.survey(ctx, needs)
	return err
}

func (p *provider) survey(ctx context.Context, needs place.Needs) (l layout, err error) {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	if err := p.connect(); err != nil {
		return l, err
	}
	all, err := kube.List[nodeObject](ctx, p.api.Resource(nodes), "")
	if err != nil {
		return l, fmt.Errorf("list the nodes: %w; check `kubectl get nodes` and --context", err)
	}
	if runs, err := p.runs(ctx); err != nil {
		return l, err
	} else if len(runs) > 0 {
		return l, fmt.Errorf("namespace %s belongs to another run; wait for it to end, or remove its remains with `holdfast lab clean --place kubernetes`", runs[0].Name)
	}
	p.access = accessAddresses(ctx, p.api.Config.Host)
	if l, err = p.assignNodes(all, needs); err != nil {
		return l, err
	}
	if err := remote.CheckBinary(p.Binary, l.client.Status.NodeInfo.Architecture); err != nil {
		return l, fmt.Errorf("node %s: %w; set `binary` to a Linux build of holdfast", l.client.Name, err)
	}
	if slices.Contains(needs.Uses, CanCloudNativePG) {
		if found, err := p.operators(ctx); err != nil {
			return l, err
		} else if len(found) == 0 {
			return l, fmt.Errorf("no CloudNativePG operator is ready; install it, or check `kubectl get pods -A -l %s`", operatorSelector)
		}
	}
	if err := p.checkChart(needs); err != nil {
		return l, err
	}
	if p.config.Image == "" {
		if p.config.Image, err = p.defaultImage(ctx); err != nil {
			return l, fmt.Errorf("ask CloudNativePG for its default image: %w; set `image` in the study's `kubernetes` section", err)
		}
	}
	if l.classes, err = p.describeClasses(ctx, needs); err != nil {
		return l, err
	}
	existing, err := kube.List[volumeObject](ctx, p.api.Resource(volumes), "")
	if err != nil {
		return l, fmt.Errorf("list the PersistentVolumes: %w", err)
	}
	return l, p.checkUnclaimed(existing, needs)
}

// checkUnclaimed refuses a class with a retained volume that waits for a new claim. Kubernetes
// would bind it to one of the lab's, and the cleanup would delete its data.
func (p *provider) checkUnclaimed(all []volumeObject, needs place.Needs) error {
	for _, v := range all {
		if v.Spec.ClaimRef.Name != "" || v.Spec.PersistentVolumeReclaimPolicy != "Retain" || v.Annotations["pv.kubernetes.io/provisioned-by"] == "" {
			continue
		}
		for _, specs := range needs.Deployments {
			if class := p.config.StorageClasses[specs[0].Disk]; class == v.Spec.StorageClassName {
				return fmt.Errorf("the retained volume %s of StorageClass %s has no claim, so the lab could take and erase it; reserve it with spec.claimRef, or use another class", v.Name, class)
			}
		}
	}
	return nil
}

// assignNodes chooses the client's node and the nodes that may lose power.
func (p *provider) assignNodes(all []nodeObject, needs place.Needs) (layout, error) {
	l := layout{nodes: all}
	workers := filter(all, nodeObject.schedulable)
	if len(workers) < needs.Hosts() {
		return l, fmt.Errorf("the study needs %d ready nodes without taints, and the cluster has %d; check `kubectl get nodes`", needs.Hosts(), len(workers))
	}
	candidates := filter(all, func(n nodeObject) bool {
		return n.Status.Conditions.ready() && cmp.Or(p.config.ClientNode, n.Name) == n.Name
	})
	if len(candidates) == 0 {
		return l, fmt.Errorf("client_node %q is not a ready node; check `kubectl get nodes`", p.config.ClientNode)
	}
	rank := func(n nodeObject) int {
		kept := !p.isDisposable(n, all)
		return slices.Index([]bool{n.Labels[clientLabel] == "true", kept && n.schedulable(), kept, true}, true)
	}
	l.client = slices.MinFunc(candidates, func(a, b nodeObject) int { return rank(a) - rank(b) })
	if !slices.Contains(needs.Uses, place.CanPower) {
		return l, nil
	}
	for _, n := range workers {
		if n.Name == l.client.Name || !p.isDisposable(n, all) {
			continue
		}
		if _, err := p.powerSwitch(n); err != nil {
			return l, err
		}
		l.disposable = append(l.disposable, n.Name)
	}
	if len(l.disposable) == 0 {
		return l, fmt.Errorf("no node may lose power; run `kubectl label node NAME %s=true` for nodes that hold nothing of value "+
			"(the lab never cuts the client node %s, this machine, the kubeconfig's server, or a node that the control plane cannot do without)", disposableLabel, l.client.Name)
	}
	return l, nil
}

// isDisposable reports whether the user allows cutting n, and the lab would still reach the API server.
func (p *provider) isDisposable(n nodeObject, all []nodeObject) bool {
	for _, a := range n.Status.Addresses {
		if slices.Contains(p.access, a.Address) {
			return false
		}
	}
	for _, role := range []string{"control-plane", "etcd"} { // k3s and RKE2 can separate them
		hasRole := func(n nodeObject) bool {
			_, ok := n.Labels["node-role.kubernetes.io/"+role]
			return ok
		}
		members := filter(all, hasRole)
		remaining := filter(members, func(m nodeObject) bool { return m.Name != n.Name && m.Status.Conditions.ready() })
		if hasRole(n) && 2*len(remaining) <= len(members) {
			return false
		}
	}
	return n.Labels[disposableLabel] == "true"
}

// accessAddresses returns what can be found of provider.access. A server behind a proxy may not resolve.
func accessAddresses(ctx context.Context, server string) (found []string) {
	if u, err := url.Parse(server); err == nil {
		found, _ = net.DefaultResolver.LookupHost(ctx, u.Hostname())
		found = append(found, u.Hostname())
	}
	own, _ := net.InterfaceAddrs()
	for _, a := range own {
		if network, ok := a.(*net.IPNet); ok {
			found = append(found, network.IP.String())
		}
	}
	return found
}

func filter[T any](all []T, keep func(T) bool) []T {
	return slices.DeleteFunc(slices.Clone(all), func(item T) bool { return !keep(item) })
}

func (p *provider) describeClasses(ctx context.Context, needs place.Needs) (map[string]string, error) {
	all, err := kube.List[struct {
		object
		Provisioner string
	}](ctx, p.api.Resource(storageClasses), "")
	if err != nil {
		return nil, fmt.Errorf("list the StorageClasses: %w", err)
	}
	if len(all) == 0 {
		return nil, errors.New("the cluster has no StorageClass; install one, such as local-path")
	}
	provisioners, used := map[string]string{}, map[string]string{}
	for _, c := range all {
		provisioners[c.Name] = c.Provisioner
	}
	for _, specs := range needs.Deployments {
		disk := specs[0].Disk
		class := p.config.StorageClasses[disk]
		if provisioners[class] == "" {
			return nil, fmt.Errorf("disk %s: there is no StorageClass %q; set `disk` or `storage_classes` to one of %s",
				disk, class, strings.Join(slices.Sorted(maps.Keys(provisioners)), ", "))
		}
		used["disk "+disk] = fmt.Sprintf("StorageClass %s (%s)", class, provisioners[class])
	}
	return used, nil
}

// CanCloudNativePG is required by setups that need the operator. Preflight looks for it.
const CanCloudNativePG place.Capability = "the CloudNativePG operator"

const operatorSelector = "app.kubernetes.io/name=cloudnative-pg"

// Operator is a ready pod of the CloudNativePG operator.
type Operator struct{ Node, Image string }

func (p *provider) operators(ctx context.Context) (found []Operator, err error) {
	all, err := kube.List[podObject](ctx, p.api.Resource(pods), operatorSelector)
	if err != nil {
		return nil, fmt.Errorf("find the CloudNativePG operator: %w", err)
	}
	for _, pod := range all {
		if pod.notReady() == nil {
			found = append(found, Operator{pod.Spec.NodeName, pod.Spec.Containers[0].Image})
		}
	}
	return found, nil
}

// defaultImage has the operator's webhook complete a Cluster in a dry run, which stores nothing.
func (p *provider) defaultImage(ctx context.Context) (string, error) {
	cluster, err := p.api.Resource(Clusters).Namespace(metav1.NamespaceDefault).Create(ctx, &unstructured.Unstructured{Object: map[string]any{
		"apiVersion": Clusters.GroupVersion().String(), "kind": "Cluster",
		"metadata": map[string]any{"generateName": "holdfast-lab-"},
		"spec":     map[string]any{"instances": 1, "storage": map[string]any{"size": "1Gi"}},
	}}, metav1.CreateOptions{DryRun: []string{metav1.DryRunAll}})
	if err != nil {
		return "", err
	}
	image, _, err := unstructured.NestedString(cluster.Object, "spec", "imageName")
	if err == nil && image == "" {
		err = errors.New("the operator names none")
	}
	return image, err
}

func (p *provider) describe(l layout) place.Info {
	info := place.Info{
		Facts:  place.Facts{Name: placeName, Evidence: p.config.Evidence},
		Binary: self,
		Environment: map[string]string{
			"place": fmt.Sprintf("Kubernetes %s, %d nodes, client on node %s", l.client.Status.NodeInfo.KubeletVersion, len(l.nodes), l.client.Name),
			"image": p.config.Image,
		},
		Hosts: map[string]map[string]string{},
	}
	maps.Copy(info.Environment, l.classes)
	for _, n := range l.nodes {
		s := n.Status
		info.Hosts[n.Name] = map[string]string{"os": s.NodeInfo.OSImage, "kernel": s.NodeInfo.KernelVersion, "cpus": s.Capacity["cpu"], "memory": s.Capacity["memory"]}
	}
	if len(filter(l.nodes, func(n nodeObject) bool { return n.Status.NodeInfo.BootID == l.client.Status.NodeInfo.BootID })) > 1 {
		info.Facts.Simulated = true
		info.Facts.Simulation = []string{"Nodes: they share one machine's kernel, CPUs and disk, so latency and throughput are not representative."}
	}
	return info
}
