// Package kube connects to a Kubernetes API server with client-go's dynamic
// client. Callers decode objects into small structs of their own, which keeps
// the typed API out of the binary.
package kube

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/clientcmd"
)

// Options select a cluster as kubectl's flags do.
type Options struct {
	Kubeconfig string // if empty: $KUBECONFIG, ~/.kube/config, then the pod's service account
	Context    string
	Namespace  string
}

// Client is a dynamic client and the configuration that it was made from.
type Client struct {
	dynamic.Interface
	Config    *rest.Config
	Namespace string // Options.Namespace, or the context's
	Context   string // Options.Context, or the one that was current
}

// Connect loads the kubeconfig. It sends no request.
func Connect(o Options) (*Client, error) {
	rules := clientcmd.NewDefaultClientConfigLoadingRules()
	rules.ExplicitPath = o.Kubeconfig
	rules.MigrationRules = nil // never write to the user's home directory
	overrides := &clientcmd.ConfigOverrides{CurrentContext: o.Context}
	overrides.Context.Namespace = o.Namespace
	loader := clientcmd.NewNonInteractiveDeferredLoadingClientConfig(rules, overrides)
	config, err := loader.ClientConfig()
	if clientcmd.IsEmptyConfig(err) {
		return nil, errors.New("no Kubernetes cluster is configured: set KUBECONFIG or use --kubeconfig (k3s writes /etc/rancher/k3s/k3s.yaml)")
	}
	if err != nil {
		return nil, fmt.Errorf("load the kubeconfig: %w; check `kubectl config get-contexts`", err)
	}
	namespace, _, err := loader.Namespace()
	if err != nil {
		return nil, fmt.Errorf("load the kubeconfig: %w", err)
	}
	raw, err := loader.RawConfig()
	if err != nil {
		return nil, fmt.Errorf("load the kubeconfig: %w", err)
	}
	config.UserAgent = "holdfast"
	config.WarningHandler = rest.NoWarnings{}
	config.QPS, config.Burst = 50, 100
	client, err := dynamic.NewForConfig(config)
	if err != nil {
		return nil, fmt.Errorf("load the kubeconfig: %w", err)
	}
	return &Client{Interface: client, Config: config, Namespace: namespace, Context: cmp.Or(o.Context, raw.CurrentContext)}, nil
}

// Decode converts an object to T by its JSON field names.
func Decode[T any](object *unstructured.Unstructured) (T, error) {
	var out T
	data, err := object.MarshalJSON()
	if err == nil {
		err = json.Unmarshal(data, &out)
	}
	if err != nil {
		return out, fmt.Errorf("decode %s %s: %w", object.GetKind(), object.GetName(), err)
	}
	return out, nil
}

// List returns every object that matches the label selector, fetched in pages.
func List[T any](ctx context.Context, resource dynamic.ResourceInterface, selector string) ([]T, error) {
	var all []T
	options := metav1.ListOptions{LabelSelector: selector, Limit: 500}
	for {
		page, err := resource.List(ctx, options)
		if err != nil {
			return nil, err
		}
		for i := range page.Items {
			item, err := Decode[T](&page.Items[i])
			if err != nil {
				return nil, err
			}
			all = append(all, item)
		}
		options.Continue = page.GetContinue()
		if options.Continue == "" {
			return all, nil
		}
	}
}
