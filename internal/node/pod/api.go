package pod

import (
	"net"
	"syscall"
	"time"

	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/dynamic"

	"github.com/holdfast-db/holdfast/internal/infra/kube"
	"github.com/holdfast-db/holdfast/internal/sys/sockopt"
)

// apiSilence is how long an API server's host may leave a packet unacknowledged. It may have lost
// power together with the primary, and the next connection can reach another one.
const apiSilence = 500 * time.Millisecond

// api holds the resources of the pod's namespace that the chart's Role grants.
type api struct{ pods, services, claims, slices dynamic.ResourceInterface }

func connect(namespace string) (api, error) {
	base, err := kube.Connect(kube.Options{})
	if err != nil {
		return api{}, err
	}
	dialer := net.Dialer{Timeout: apiSilence, KeepAlive: 2 * time.Second,
		Control: func(_, _ string, c syscall.RawConn) error { return sockopt.SetUserTimeout(c, apiSilence) }}
	base.Config.Dial = dialer.DialContext
	client, err := dynamic.NewForConfig(base.Config)
	if err != nil {
		return api{}, err
	}
	resource := func(group, name string) dynamic.ResourceInterface {
		return client.Resource(schema.GroupVersionResource{Group: group, Version: "v1", Resource: name}).Namespace(namespace)
	}
	return api{resource("", "pods"), resource("", "services"), resource("", "persistentvolumeclaims"), resource("discovery.k8s.io", "endpointslices")}, nil
}
