package fault

import (
	"context"
	"time"

	"github.com/holdfast-db/holdfast/internal/lab/experiment"
	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/lab/setup"
)

// podDelete deletes the primary's pod. That is a clean shutdown, which Kubernetes
// detects at once, so it proves nothing about a power cut.
func podDelete() drill {
	return drill{
		name: "pod-delete", about: "delete the primary's pod: a clean shutdown, not a power cut",
		requires: []place.Capability{place.CanKubernetes},
		groups:   groupIfListed(setup.PodDelete), faultSeconds: func(experiment.Params) float64 { return 10 },
		fault:  func(experiment.Params) setup.Fault { return setup.PodDelete },
		inject: injectPodDelete,
		rejoin: rejoinFormerPrimary,
	}
}

func injectPodDelete(ctx context.Context, t *trial) (recoveryStep, error) {
	deleter, err := experiment.As[setup.PodDeleter](t.env)
	if err != nil {
		return nil, err
	}
	began := time.Now()
	stopped, rec, err := deleter.DeletePod(ctx)
	if !stopped.IsZero() {
		t.markInjected(began, stopped)
		t.addEvent("the primary's pod is deleted", began, stopped)
	}
	return t.recoveredAs(rec, err), nil
}

// operatorPowerOff is powerOff with the primary on the node of its Kubernetes operator.
func operatorPowerOff() drill {
	const toleration = 300 // seconds until Kubernetes replaces the operator's pod
	d := powerOff()
	d.name, d.about = "operator-power-off", "cut the power of a node that runs both the primary and its Kubernetes operator"
	d.keys, d.groups, d.requires = nil, groupIfListed(setup.OperatorPower), []place.Capability{place.CanKubernetes}
	d.faultSeconds = func(experiment.Params) float64 { return toleration }
	d.fault = func(experiment.Params) setup.Fault { return setup.OperatorPower }
	return d
}
