package pod

import (
	"context"
	"errors"
	"log/slog"
	"testing"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/dynamic"

	"github.com/holdfast-db/holdfast/internal/node/orchestrator"
)

// register is one API object with optimistic locking, for orders of events that the chart's tests
// cannot force on a real server.
type register struct {
	dynamic.ResourceInterface
	object *unstructured.Unstructured
}

func (r *register) Get(_ context.Context, name string, _ metav1.GetOptions, _ ...string) (*unstructured.Unstructured, error) {
	if r.object == nil {
		return nil, apierrors.NewNotFound(schema.GroupResource{}, name)
	}
	return r.object, nil
}

func (r *register) Create(ctx context.Context, o *unstructured.Unstructured, _ metav1.CreateOptions, _ ...string) (*unstructured.Unstructured, error) {
	return r.Update(ctx, o, metav1.UpdateOptions{})
}

func (r *register) Update(_ context.Context, o *unstructured.Unstructured, _ metav1.UpdateOptions, _ ...string) (*unstructured.Unstructured, error) {
	if r.object != nil && r.object.GetResourceVersion() != o.GetResourceVersion() {
		return nil, errors.New("conflict")
	}
	o.SetResourceVersion(o.GetResourceVersion() + "1")
	r.object = o
	return o, nil
}

func TestDeposedPrimaryCannotPublish(t *testing.T) {
	p := &platform{Options: Options{Log: slog.New(slog.DiscardHandler)},
		api:   kubeAPI{slices: &register{}, services: &register{object: &unstructured.Unstructured{}}},
		peers: &peers{byName: map[string]peer{"old": {IP: "192.0.2.1"}, "new": {IP: "192.0.2.2"}}}}
	publish := func(pod string, term orchestrator.Term, confirm func() error) error {
		return p.publish(t.Context(), "db-rw", p.routeTo(term, pod), func(context.Context, orchestrator.Term) error { return confirm() })
	}
	confirmed := func() error { return nil }
	overtakenBy := func(term orchestrator.Term) func() error {
		return func() error { return publish("new", term, confirmed) }
	}
	for _, step := range []struct {
		name    string
		term    orchestrator.Term
		confirm func() error
	}{
		{"pauses before it creates the slice", orchestrator.Term{Epoch: 1}, overtakenBy(orchestrator.Term{Epoch: 2})},
		{"pauses, and the slice already has the successor's address", orchestrator.Term{Epoch: 3}, overtakenBy(orchestrator.Term{Epoch: 4})},
		{"is not confirmed", orchestrator.Term{Epoch: 3}, func() error { return errors.New("deposed") }},
		{"pauses during a recovery", orchestrator.Term{Epoch: 5}, overtakenBy(orchestrator.Term{Generation: 1, Epoch: 6})},
		{"has a majority of the members that the recovery gave up", orchestrator.Term{Epoch: 99}, confirmed},
	} {
		refused := publish("old", step.term, step.confirm)
		slice, err := p.readSlice(t.Context(), "db-rw")
		if refused == nil || err != nil || len(slice.Endpoints) != 1 || slice.Endpoints[0].Addresses[0] != "192.0.2.2" {
			t.Fatalf("the old primary %s: publish returned %v; endpoints %v, %v", step.name, refused, slice.Endpoints, err)
		}
	}
}
