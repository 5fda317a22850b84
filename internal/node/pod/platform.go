package pod

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"path/filepath"
	"reflect"
	"sync"
	"sync/atomic"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/node/backup"
	"github.com/holdfast-db/holdfast/internal/node/orchestrator"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

const (
	routeInterval  = time.Second      // between comparisons with the agent's view
	resyncInterval = 10 * time.Second // between comparisons with the API server
	retryInterval  = 50 * time.Millisecond
	alarmAfter     = 3 * time.Second
)

// platform implements orchestrator.Platform.
type platform struct {
	Options
	config *config.Node
	api    kubeAPI
	peers  *peers

	routed   atomic.Bool // the -rw Service was pointed at this pod in its current term
	appReady atomic.Bool // this process has seen the application's role and database

	passwordInForce atomic.Pointer[string] // the application's, while this pod is the primary
}

// newPlatform completes c from the volume, the release and its Secrets, and saves it.
func newPlatform(ctx context.Context, o Options, c *config.Node) (*platform, error) {
	api, err := connect(o.Namespace)
	if err != nil {
		return nil, err
	}
	p := &platform{Options: o, config: c, api: api}
	p.peers = loadPeers(filepath.Join(filepath.Dir(o.Config), "pods.json"), o.Name, o.IP.String(), o.Log)
	alone, err := volume{c}.bootstrapsAlone(func() (bool, error) { return p.isSingle(ctx) })
	if err != nil {
		return nil, err
	}
	if alone {
		c.Members = c.Members[:1]
	}
	c.Notify, _ = readNotify(o.NotifyDir) // a mistake must not keep the database down; followNotify reports it
	p.config, err = o.writeConfig(c)
	return p, err
}

// isSingle reports whether the release has one replica. The chart says so on a Service, because a
// change of the pod would restart it.
func (p *platform) isSingle(ctx context.Context) (bool, error) {
	for told := false; ; told = true {
		each, cancel := context.WithTimeout(ctx, 5*time.Second)
		service, err := p.api.services.Get(each, p.config.Cluster+"-rw", metav1.GetOptions{})
		cancel()
		if err == nil {
			return service.GetAnnotations()["holdfast/single"] == "true", nil
		}
		if !told {
			p.Log.Warn("waiting for the API server to tell the number of replicas", "error", err)
		}
		if !wait.Sleep(ctx, time.Second) {
			return false, ctx.Err()
		}
	}
}

func (p *platform) Resolve(address string) string { return p.peers.resolve(address) }

var _ orchestrator.WithRelocation = (*platform)(nil)

func (p *platform) Relocate(ctx context.Context, address string, heardFrom netip.Addr, answers func(string) bool) {
	p.peers.relocate(ctx, address, heardFrom, answers)
}

// Contacts returns the other pods after the initial members, and the first pod, which may have
// bootstrapped alone.
func (p *platform) Contacts() map[cluster.NodeID]string {
	contacts := map[cluster.NodeID]string{}
	for i := range maxMembers {
		if i > 0 && i < p.founders() {
			continue
		}
		name := podName(p.config.Cluster, i)
		if _, seen := p.peers.get(name); seen && name != p.Name {
			contacts[cluster.NodeID(name)] = fmt.Sprintf("%s:%d", name, agentPort)
		}
	}
	return contacts
}

// founders is the number of pods that this one would bootstrap with.
func (p *platform) founders() int { return min(len(p.config.Members), initialMembers) }

func (p *platform) PrimaryReady() bool { return p.routed.Load() && p.appReady.Load() }

var errVolumesLost = errors.New("this release has had a database, and all its volumes are empty: " +
	"bring the volumes back, or uninstall the release and install it again with fromArchive")

// CheckBootstrap keeps a release that lost every volume from serving an empty database, or an old
// fromArchive again.
func (p *platform) CheckBootstrap(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, 20*time.Second)
	defer cancel()
	switch _, err := p.api.slices.Get(ctx, p.config.Cluster+"-rw", metav1.GetOptions{}); {
	case err == nil:
		return errVolumesLost
	case !apierrors.IsNotFound(err):
		return fmt.Errorf("cannot tell whether this release is new: %w", err)
	}
	if err := p.checkOtherClaims(ctx); err != nil {
		return err
	}
	return backup.CheckUnused(ctx, p.config, 0)
}

// checkOtherClaims covers the pods that have no say in a bootstrap. Helm creates Services before
// the StatefulSet, so a claim that is older than they are was kept from an earlier release.
func (p *platform) checkOtherClaims(ctx context.Context) error {
	service, err := p.api.services.Get(ctx, p.config.Cluster+"-rw", metav1.GetOptions{})
	if err != nil {
		return fmt.Errorf("cannot tell whether this release is new: %w", err)
	}
	for i := p.founders(); i < maxMembers; i++ {
		pod := podName(p.config.Cluster, i)
		switch claim, err := p.api.claims.Get(ctx, "data-"+pod, metav1.GetOptions{}); {
		case apierrors.IsNotFound(err):
		case err != nil:
			return fmt.Errorf("cannot tell whether this release is new: %w", err)
		case !isBound(claim): // its pod never found a node
		case service.GetCreationTimestamp().After(claim.GetCreationTimestamp().Time):
			return fmt.Errorf("the claim data-%s is older than this release and may hold its database: "+
				"run `holdfast cluster recover` in %[1]s, or delete the claim to start without it", pod)
		}
	}
	return nil
}

func isBound(claim *unstructured.Unstructured) bool {
	name, _, _ := unstructured.NestedString(claim.Object, "spec", "volumeName")
	return name != ""
}

func (p *platform) Run(ctx context.Context, agent orchestrator.Control) {
	var work sync.WaitGroup
	work.Go(func() { p.maintainApp(ctx, agent) })
	work.Go(func() { p.reloadSecrets(ctx, agent) })
	work.Go(func() { p.followNotify(ctx, agent) })
	work.Go(func() { p.watchMounts(ctx, agent) })
	work.Go(func() { p.keepReplicas(ctx, agent) })
	work.Go(func() { p.followReplication(ctx, agent) })
	for suffix := range generatedKeys {
		work.Go(func() { p.keepCredential(ctx, suffix) })
	}
	if p.OwnAppSecret {
		work.Go(func() { p.copyPassword(ctx) })
	}
	p.maintainServices(ctx, agent)
	work.Wait()
}

// published is what this process last wrote to a Service or found there.
type published struct {
	route
	at time.Time
}

func (p *platform) maintainServices(ctx context.Context, agent orchestrator.Control) {
	last := map[string]published{}
	for working := time.Now(); ; {
		pause := routeInterval
		switch err := p.updateServices(ctx, agent, last); {
		case err == nil:
			working = time.Now()
			agent.Alarms().Set(alarm.ServiceUpdate, "")
		case time.Since(working) < alarmAfter:
			pause = retryInterval
		default:
			agent.Alarms().Set(alarm.ServiceUpdate, err.Error())
		}
		select {
		case <-ctx.Done():
			return
		case <-agent.RoleChanged():
		case <-time.After(pause):
		}
	}
}

// updateServices moves -rw as soon as this node is elected: a rejected client retries at once, but
// one that is sent to a dead node waits for its timeout. -ro comes second, because kube-proxy
// applies changes at most once a second.
func (p *platform) updateServices(ctx context.Context, agent orchestrator.Control, last map[string]published) error {
	lead := agent.Leadership()
	if !lead.Elected {
		p.routed.Store(false)
		clear(last)
		return nil
	}
	update := func(suffix string, pods ...string) error {
		service, r := p.config.Cluster+suffix, p.routeTo(lead.Term, pods...)
		if was := last[service]; time.Since(was.at) < resyncInterval && reflect.DeepEqual(was.route, r) {
			return nil
		}
		if err := p.publish(ctx, service, r, agent.Confirm); err != nil {
			return fmt.Errorf("cannot update the Service %s: %w", service, err)
		}
		last[service] = published{r, time.Now()}
		return nil
	}
	if err := update("-rw", p.Name); err != nil {
		return err
	}
	p.routed.Store(true)
	if !lead.Open {
		return nil
	}
	if replicas := agent.Replicas(); len(replicas) > 0 {
		return update("-ro", replicas...)
	}
	return update("-ro", p.Name)
}
