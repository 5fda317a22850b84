// Package kubernetes is the lab's place on an existing Kubernetes cluster.
//
// The launcher, in the user's process, creates namespaces and controls power. The
// runner and the collector run in a client pod, whose service account can write only
// to the lab's namespaces. Each deployment gets a Namespace, and its hosts are Pods.
package kubernetes

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"

	"k8s.io/apimachinery/pkg/util/validation"

	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/infra/kube"
	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/lab/place/hetzner"
	"github.com/holdfast-db/holdfast/internal/lab/result"
)

const (
	placeName = "kubernetes"
	maxPrefix = 40 // leaves space for the run's id and a deployment's number

	disposableLabel = "holdfast/disposable"
	clientLabel     = "holdfast/client"
)

// Kind returns the place's entry in the catalog.
func Kind() place.Kind {
	return place.Kind{
		Name:       placeName,
		About:      "an existing Kubernetes cluster, in namespaces that the lab creates and removes",
		Unverified: "not run on k3s, Piraeus or Hetzner Cloud's API",
		Flags: []place.Flag{
			{Name: "kubeconfig", Usage: "kubeconfig file (default $KUBECONFIG or ~/.kube/config)"},
			{Name: "context", Usage: "kubeconfig context"},
			{Name: "holdfast-image", Usage: "REPOSITORY:TAG of your image for the setup holdfast-chart"},
			{Name: "namespace", Shorthand: "n", Usage: "prefix of the namespaces that the lab creates (default holdfast-lab)"},
		},
		New:  func(o place.Options) (place.Provider, error) { return newProvider(o) },
		Join: join,
	}
}

type provider struct {
	place.Options
	config  config.KubernetesPlace
	api     *kube.Client    // set by connect
	hetzner *hetzner.Client // set by connect if it controls the power
	// access holds the addresses of this machine and of the kubeconfig's server. Without either,
	// nothing could power a node on again.
	access []string
}

func newProvider(o place.Options) (*provider, error) {
	c := *cmp.Or(o.Study.Kubernetes, &config.KubernetesPlace{})
	c.Context = cmp.Or(o.Flags["context"], c.Context)
	c.Namespace = cmp.Or(o.Flags["namespace"], c.Namespace, "holdfast-lab")
	c.HoldfastImage = cmp.Or(o.Flags["holdfast-image"], c.HoldfastImage)
	c.Evidence = cmp.Or(c.Evidence, result.EvidencePower)
	classes := map[string]string{}
	for _, s := range o.Study.Setups {
		classes[s.Disk] = s.Disk
	}
	classes[place.LocalDisk], classes[place.VolumeDisk] = "local-path", "hcloud-volumes"
	maps.Copy(classes, c.StorageClasses)
	c.StorageClasses = classes
	switch key, err := validate(c); {
	case err == nil:
		return &provider{Options: o, config: c}, nil
	case o.Flags[key] != "":
		return nil, fmt.Errorf("--%s: %w", key, err)
	default:
		return nil, o.Study.At("kubernetes."+key, err)
	}
}

func validate(c config.KubernetesPlace) (key string, err error) {
	switch {
	case len(c.Namespace) > maxPrefix || len(validation.IsDNS1123Label(c.Namespace)) > 0:
		return "namespace", fmt.Errorf("invalid prefix %q; use at most %d lowercase letters, digits and dashes", c.Namespace, maxPrefix)
	case c.Power != "" && c.Power != "hetzner":
		return "power", fmt.Errorf("invalid value %q; use hetzner, or set power_off and power_on instead", c.Power)
	case c.Power != "" && c.PowerOff+c.PowerOn != "":
		return "power", errors.New("set either power, or power_off and power_on")
	case c.PowerOff != "" && c.PowerOn == "":
		return "power_off", errors.New("set power_on too, so that the lab can start the node again")
	case c.PowerOff == "" && c.PowerOn != "":
		return "power_on", errors.New("set power_off too")
	case c.PowerOff != "" && !namesNode(c.PowerOff):
		return "power_off", errors.New("the command must use $NODE, the name of the node to power off")
	case !slices.Contains([]string{result.EvidencePower, result.EvidenceVM, result.EvidenceProcessKill}, c.Evidence):
		return "evidence", fmt.Errorf("invalid value %q; use one of power, vm, process-kill", c.Evidence)
	}
	return "", nil
}

func (p *provider) hasPower() bool { return p.config.Power != "" || p.config.PowerOff != "" }

func (p *provider) Capabilities() place.Capabilities {
	c := place.Capabilities{
		Can: []place.Capability{place.CanKubernetes, CanCloudNativePG, place.CanFault}, // faults without CanPower touch only the lab's own pods
		Hints: map[place.Capability]string{
			place.CanPower: "set `power: hetzner`, or `power_off` and `power_on`, in the study's `kubernetes` section",
			CanChart:       "build it from the Dockerfile and pass --holdfast-image, or set `holdfast_image` in the study's `kubernetes` section",
			place.CanRun:   "use a Kubernetes setup such as cnpg",
		},
		TimeoutFactor: 3, // for image pulls and volume provisioning
	}
	if p.config.HoldfastImage != "" {
		c.Can = append(c.Can, CanChart)
	}
	if p.hasPower() {
		c.Can = append(c.Can, place.CanPower)
	}
	for _, disk := range slices.Sorted(maps.Keys(p.config.StorageClasses)) {
		c.Disks = append(c.Disks, place.Disk{Name: disk, About: "StorageClass " + p.config.StorageClasses[disk]})
	}
	return c
}

func (p *provider) connect() (err error) {
	if p.api != nil {
		return nil
	}
	if p.config.Power != "" {
		if p.hetzner, err = hetzner.NewClient(p.Getenv); err != nil {
			return err
		}
	}
	p.api, err = kube.Connect(kube.Options{Kubeconfig: p.Flags["kubeconfig"], Context: p.config.Context})
	return err
}
