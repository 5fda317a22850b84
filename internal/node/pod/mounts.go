package pod

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/infra/kube"
	"github.com/holdfast-db/holdfast/internal/node/orchestrator"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// mountsInterval leaves a person time to delete a Secret and create it again.
const mountsInterval = 15 * time.Second

// mountedSecret is a source of the chart's projected volume.
type mountedSecret struct {
	Name  string `json:"name"`
	Items []struct {
		Key  string `json:"key"`
		Path string `json:"path"`
	} `json:"items"`
}

type podVolumes struct {
	Spec struct {
		Volumes []struct {
			Name      string `json:"name"`
			Projected struct {
				Sources []struct {
					Secret *mountedSecret `json:"secret"`
				} `json:"sources"`
			} `json:"projected"`
		} `json:"volumes"`
	} `json:"spec"`
}

// watchMounts raises an alarm on the primary while a Secret that its pod mounts is missing.
// A running pod keeps its files, so they are the last copy until it restarts.
func (p *platform) watchMounts(ctx context.Context, agent orchestrator.Control) {
	var before []string
	for wait.Sleep(ctx, mountsInterval) {
		var missing []string
		if agent.Leadership().Open {
			var err error
			if missing, err = p.missingSecrets(ctx); err != nil {
				p.Log.Debug("cannot look for the pod's Secrets", "error", err)
				continue
			}
		}
		lasting := slices.DeleteFunc(slices.Clone(missing), func(m string) bool { return !slices.Contains(before, m) })
		before = missing
		problem := ""
		if len(lasting) > 0 {
			problem = fmt.Sprintf("Secrets that the pods mount are deleted. Before a pod restarts, copy these files from %s in %s into their keys: %s",
				p.CADir, p.Name, strings.Join(lasting, "; "))
		}
		agent.Alarms().Set(alarm.SecretMissing, problem)
	}
}

// missingSecrets describes each deleted Secret with its files. It passes over those that the Role does not cover.
func (p *platform) missingSecrets(ctx context.Context) (missing []string, err error) {
	ctx, cancel := context.WithTimeout(ctx, mountsInterval)
	defer cancel()
	object, err := p.api.pods.Get(ctx, p.Name, metav1.GetOptions{})
	if err != nil {
		return nil, fmt.Errorf("read the pod: %w", err)
	}
	own, err := kube.Decode[podVolumes](object)
	if err != nil {
		return nil, err
	}
	for _, s := range own.secrets() {
		switch _, err := p.api.secrets.Get(ctx, s.Name, metav1.GetOptions{}); {
		case apierrors.IsNotFound(err):
			missing = append(missing, s.String())
		case err != nil && !apierrors.IsForbidden(err):
			return nil, fmt.Errorf("read the Secret %s: %w", s.Name, err)
		}
	}
	return missing, nil
}

func (v podVolumes) secrets() (all []mountedSecret) {
	for _, volume := range v.Spec.Volumes {
		for _, source := range volume.Projected.Sources {
			if volume.Name == "config" && source.Secret != nil {
				all = append(all, *source.Secret)
			}
		}
	}
	return all
}

func (s mountedSecret) String() string {
	var files []string
	for _, item := range s.Items {
		files = append(files, item.Key+" from "+item.Path)
	}
	return s.Name + " (" + strings.Join(files, ", ") + ")"
}
