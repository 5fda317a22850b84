// Package cnpg holds the setups that the CloudNativePG operator runs.
package cnpg

import (
	"context"
	_ "embed"
	"fmt"
	"slices"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"

	"github.com/holdfast-db/holdfast/internal/infra/kube"
	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/lab/place/kubernetes"
	"github.com/holdfast-db/holdfast/internal/lab/result"
	"github.com/holdfast-db/holdfast/internal/lab/setup"
	"github.com/holdfast-db/holdfast/internal/lab/setup/pg"
	"github.com/holdfast-db/holdfast/internal/lab/setup/pg/pods"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

//go:embed cluster.tmpl
var manifest string

const (
	clusterName = "pg"
	volumeDir   = "/var/lib/postgresql/data"

	// Values of status.phase.
	phaseHealthy    = "Cluster in healthy state"
	phaseSwitchover = "Switchover in progress"

	stageTimeout = 10 * time.Minute
)

// Kinds returns the setups.
func Kinds() []setup.Kind {
	base := setup.Kind{
		Engine: setup.Postgres, Requires: []place.Capability{place.CanKubernetes, kubernetes.CanCloudNativePG},
		Caveats: []string{"CloudNativePG runs with smartShutdownTimeout 0. By default, a restart or pod deletion first refuses new connections for up to 180 s."},
	}
	three := func(name, durability string) setup.Kind {
		k := base
		k.Name, k.About = name, "CloudNativePG, three instances, commits wait for one of two standbys, dataDurability "+durability
		k.Hosts, k.Standbys, k.Heals = 3, 2, 70*time.Second
		k.Faults = []setup.Fault{setup.HostPower, setup.OperatorPower, setup.PodDelete, setup.StandbyPostgres}
		k.New = func() setup.System { return &replicated{cluster: cluster{durability: durability}} }
		return k
	}
	one := base
	one.Name, one.About, one.Unverified = "cnpg-single", "CloudNativePG, one instance on any StorageClass", kubernetes.UnverifiedVolumes
	one.Hosts, one.Faults = 1, []setup.Fault{setup.HostPower, setup.PodDelete, setup.Restart}
	one.New = func() setup.System { return &single{} }
	return []setup.Kind{three("cnpg", "preferred"), three("cnpg-required", "required"), one}
}

// cluster is a Cluster resource with any number of instances.
type cluster struct {
	pods.Servers
	durability    string // empty without standbys
	operatorImage string
	trace         func(format string, a ...any)
}

type status struct{ Phase, CurrentPrimary, TargetPrimary string }

func (c *cluster) Deploy(ctx context.Context, env setup.Env) (err error) {
	if c.Namespace, c.Pods, err = kubernetes.Of(env.Hosts); err != nil {
		return err
	}
	c.Client, c.trace = env.Client, env.Trace
	for i, p := range c.Pods {
		p.Bind(kubernetes.Binding{
			Pod: fmt.Sprintf("%s-%d", clusterName, i+1), Container: "postgres", DataDir: volumeDir, RunDir: "/controller", Log: env.Log(p.Name()),
		})
	}
	if err := c.create(ctx); err != nil {
		return err
	}
	if err := kubernetes.Await(ctx, "the instances", func() error { return c.Namespace.Ready(ctx) }); err != nil {
		return err
	}
	c.Template = pg.Instance{User: "postgres", DataDir: volumeDir + "/pgdata", SockDir: "/controller/run"}
	if c.Template.Password, err = c.Namespace.Secret(ctx, clusterName+"-superuser", "password"); err != nil {
		return err
	}
	if c.Template.BinDir, err = pg.FindBinDir(ctx, c.Client); err != nil { // the client has the same image
		return err
	}
	if c.ServiceIP, err = c.Namespace.ServiceIP(ctx, clusterName+"-rw"); err != nil {
		return err
	}
	return c.Start(ctx)
}

func (c *cluster) create(ctx context.Context) error {
	operators, err := c.operatorNodes(ctx)
	if err != nil {
		return err
	}
	values := struct {
		*kubernetes.Namespace
		Instances  int
		Durability string
		Affinity   kubernetes.NodeAffinity
	}{c.Namespace, len(c.Pods), c.durability, c.Namespace.NodeAffinity(operators...)}
	// The operator's webhook may still be starting after an earlier power cut.
	for {
		if err := c.Namespace.Create(ctx, manifest, values); !apierrors.IsInternalError(err) || !wait.Sleep(ctx, time.Second) {
			return err
		}
	}
}

func (c *cluster) operatorNodes(ctx context.Context) (nodes []string, err error) {
	operators, err := c.Namespace.Operators(ctx)
	for _, o := range operators {
		nodes, c.operatorImage = append(nodes, o.Node), o.Image
	}
	return nodes, err
}

func (c *cluster) Start(ctx context.Context) error {
	return kubernetes.Await(ctx, "a healthy cluster", func() error { return c.healthy(ctx) })
}

// Stop leaves the instances idle: a volume can be measured only through its pod.
func (c *cluster) Stop(context.Context) error { return nil }

// Promise holds for dataDurability preferred too, because no fault here takes
// the primary while the standbys are away.
func (c *cluster) Promise(setup.Fault) setup.Bound { return setup.Bound{Lose: result.LoseNothing} }

func (c *cluster) Versions(ctx context.Context) (map[string]string, error) {
	version, err := c.Instance().Version(ctx)
	return map[string]string{"postgres": version, "cloudnative-pg": c.operatorImage}, err
}

// status reads the Cluster's status and updates Leader.
func (c *cluster) status(ctx context.Context) (status, error) {
	object, err := kube.Get[struct{ Status status }](ctx, c.Namespace.Resource(kubernetes.Clusters), clusterName)
	if err != nil {
		return status{}, err
	}
	i := slices.IndexFunc(c.Pods, func(p *kubernetes.Pod) bool { return p.PodName() == object.Status.CurrentPrimary })
	if i < 0 {
		return status{}, fmt.Errorf("the primary %q is not one of the deployed instances", object.Status.CurrentPrimary)
	}
	c.Leader = c.Pods[i]
	return object.Status, nil
}

func (c *cluster) healthy(ctx context.Context) error {
	if err := c.Namespace.Ready(ctx); err != nil {
		return err
	}
	s, err := c.status(ctx)
	if err != nil {
		return err
	}
	if s.Phase != phaseHealthy || s.CurrentPrimary != s.TargetPrimary {
		return fmt.Errorf("the cluster's phase is %q", s.Phase)
	}
	if err := c.Serves(ctx); err != nil {
		return err
	}
	return c.Replicates(ctx)
}

func (c *cluster) annotate(ctx context.Context, key, value string) error {
	return kube.Set(ctx, c.Namespace.Resource(kubernetes.Clusters), clusterName, "metadata.annotations", map[string]string{key: value})
}

// awaitPrimary follows the operator until the Service leads to a primary.
func (c *cluster) awaitPrimary(ctx context.Context) (setup.Recovery, error) {
	old := c.Leader
	o := old.Outage()
	o.How = "automatic: " + old.PodName() + " remained the primary"
	err := o.Await(ctx, func(ctx context.Context) error {
		s, err := c.status(ctx)
		if err != nil {
			return err
		}
		if s.TargetPrimary != old.PodName() {
			o.Mark(result.EventFailoverStarted, "the operator starts a failover")
		}
		if c.Leader != old {
			o.Promoted = o.Mark(result.EventPromoted, s.CurrentPrimary+" is the new primary")
			o.How = "automatic: CloudNativePG promoted a standby"
		}
		if s.TargetPrimary != s.CurrentPrimary || !c.Leader.Powered() {
			return fmt.Errorf("there is no new primary; the cluster's phase is %q", s.Phase)
		}
		return c.Serves(ctx)
	})
	return o.Recovery, err
}

// DeletePod implements setup.PodDeleter.
func (c *cluster) DeletePod(ctx context.Context) (time.Time, setup.Recovery, error) {
	return c.stopPrimary(ctx, c.Leader.Delete)
}

func (c *cluster) stopPrimary(ctx context.Context, request func(context.Context) error) (stopped time.Time, rec setup.Recovery, err error) {
	if stopped, err = c.ShutDown(ctx, c.Leader, request); err == nil {
		rec, err = c.awaitPrimary(ctx)
	}
	return stopped, rec, err
}
