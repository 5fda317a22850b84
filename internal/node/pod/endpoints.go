package pod

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"strconv"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"

	"github.com/holdfast-db/holdfast/internal/infra/kube"
	"github.com/holdfast-db/holdfast/internal/node/orchestrator"
)

// Annotations that name the term of an EndpointSlice's last writer.
const (
	epochKey      = "holdfast/epoch"
	generationKey = "holdfast/generation"
)

const publishTimeout = 5 * time.Second

type endpointSlice struct {
	metav1.TypeMeta `json:",inline"`
	Metadata        metav1.ObjectMeta `json:"metadata"`
	AddressType     string            `json:"addressType"`
	Endpoints       []endpoint        `json:"endpoints"`
	Ports           []endpointPort    `json:"ports"`
}

type endpoint struct {
	Addresses  []string          `json:"addresses"`
	Conditions map[string]bool   `json:"conditions"`
	NodeName   string            `json:"nodeName,omitempty"`
	TargetRef  map[string]string `json:"targetRef"`
}

type endpointPort struct {
	Name string `json:"name"`
	Port int64  `json:"port"`
}

// route is where a primary wants a Service to lead.
type route struct {
	term      orchestrator.Term
	endpoints []endpoint
}

func (p *platform) routeTo(term orchestrator.Term, pods ...string) route {
	r := route{term: term}
	for _, name := range pods {
		if x, ok := p.peers.get(name); ok {
			r.endpoints = append(r.endpoints, endpoint{Addresses: []string{x.IP}, Conditions: map[string]bool{"ready": true}, NodeName: x.Node,
				TargetRef: map[string]string{"kind": "Pod", "namespace": p.Namespace, "name": name}})
		}
	}
	return r
}

// publish points a Service at r. The order fences a deposed primary: it reads the slice, confirms
// its term with a Raft majority, and writes only if the slice is unchanged. A successor's write
// therefore fails either the confirmation or the write, however long this process pauses.
func (p *platform) publish(ctx context.Context, service string, r route, confirm func(context.Context, orchestrator.Term) error) error {
	ctx, cancel := context.WithTimeout(ctx, publishTimeout)
	defer cancel()
	slice, err := p.readSlice(ctx, service)
	if err != nil {
		return err
	}
	old := slice.Metadata.Annotations
	// The members that `cluster recover` gave up may have a majority of their own.
	if generation, _ := strconv.ParseUint(old[generationKey], 10, 64); generation > r.term.Generation {
		return errors.New("the cluster was recovered without this member")
	}
	annotations := map[string]string{}
	maps.Copy(annotations, old)
	annotations[epochKey], annotations[generationKey] = fmt.Sprint(uint64(r.term.Epoch)), fmt.Sprint(r.term.Generation)
	if maps.Equal(old, annotations) && reflect.DeepEqual(slice.Endpoints, r.endpoints) {
		return nil
	}
	slice.Metadata.Annotations, slice.Endpoints = annotations, r.endpoints
	fields, err := runtime.DefaultUnstructuredConverter.ToUnstructured(&slice)
	if err != nil {
		return err
	}
	if err := confirm(ctx, r.term); err != nil {
		return fmt.Errorf("confirm that this node is the primary: %w", err)
	}
	if object := (&unstructured.Unstructured{Object: fields}); slice.Metadata.ResourceVersion == "" {
		_, err = p.api.slices.Create(ctx, object, metav1.CreateOptions{})
	} else {
		_, err = p.api.slices.Update(ctx, object, metav1.UpdateOptions{})
	}
	if err == nil {
		p.Log.Info("updated the Service", "service", service, "epoch", r.term.Epoch, "endpoints", len(r.endpoints))
	}
	return err
}

// readSlice returns a Service's EndpointSlice, or a new one that is deleted with the Service.
func (p *platform) readSlice(ctx context.Context, service string) (endpointSlice, error) {
	object, err := p.api.slices.Get(ctx, service, metav1.GetOptions{})
	if err == nil {
		return kube.Decode[endpointSlice](object)
	} else if !apierrors.IsNotFound(err) {
		return endpointSlice{}, err
	}
	owner, err := p.api.services.Get(ctx, service, metav1.GetOptions{})
	if err != nil {
		return endpointSlice{}, err
	}
	family := "IPv4"
	if p.IP.Is6() {
		family = "IPv6"
	}
	return endpointSlice{
		TypeMeta: metav1.TypeMeta{APIVersion: "discovery.k8s.io/v1", Kind: "EndpointSlice"},
		Metadata: metav1.ObjectMeta{
			Name:            service,
			Labels:          map[string]string{"kubernetes.io/service-name": service, "endpointslice.kubernetes.io/managed-by": "holdfast"},
			OwnerReferences: []metav1.OwnerReference{{APIVersion: "v1", Kind: "Service", Name: service, UID: owner.GetUID()}},
		},
		AddressType: family,
		Ports:       []endpointPort{{"postgres", postgresPort}},
	}, nil
}
