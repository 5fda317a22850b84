package kube

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/yaml"
	"k8s.io/client-go/dynamic"
)

// Get returns one object.
func Get[T any](ctx context.Context, resource dynamic.ResourceInterface, name string) (out T, err error) {
	object, err := resource.Get(ctx, name, metav1.GetOptions{})
	if err != nil {
		return out, err
	}
	return Decode[T](object)
}

// Set merges string fields into the map at a dotted path, such as
// "metadata.annotations". The path "status" addresses that subresource.
func Set(ctx context.Context, resource dynamic.ResourceInterface, name, path string, fields map[string]string) error {
	patch, err := json.Marshal(fields)
	if err != nil {
		return err
	}
	for _, key := range slices.Backward(strings.Split(path, ".")) {
		patch = fmt.Appendf(nil, "{%q:%s}", key, patch)
	}
	var subresource []string
	if path == "status" {
		subresource = []string{path}
	}
	_, err = resource.Patch(ctx, name, types.MergePatchType, patch, metav1.PatchOptions{}, subresource...)
	return err
}

// Create creates the objects of a multi-document YAML manifest in order. namespace
// applies to those that name none; it must be empty for cluster-scoped objects.
func (c *Client) Create(ctx context.Context, namespace string, manifest io.Reader) error {
	for documents := yaml.NewYAMLToJSONDecoder(manifest); ; {
		var object unstructured.Unstructured
		switch err := documents.Decode(&object.Object); {
		case errors.Is(err, io.EOF):
			return nil
		case err != nil:
			return fmt.Errorf("read a manifest: %w", err)
		case len(object.Object) == 0:
			continue
		}
		resource, _ := meta.UnsafeGuessKindToResource(object.GroupVersionKind())
		strict := metav1.CreateOptions{FieldValidation: metav1.FieldValidationStrict}
		if _, err := c.Resource(resource).Namespace(cmp.Or(object.GetNamespace(), namespace)).Create(ctx, &object, strict); err != nil {
			return fmt.Errorf("create %s %s: %w", object.GetKind(), object.GetName(), err)
		}
	}
}
