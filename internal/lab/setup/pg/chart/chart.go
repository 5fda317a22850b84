// Package chart is the setup that installs holdfast's Helm chart.
package chart

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/lab/place/kubernetes"
	"github.com/holdfast-db/holdfast/internal/lab/result"
	"github.com/holdfast-db/holdfast/internal/lab/setup"
	"github.com/holdfast-db/holdfast/internal/lab/setup/pg"
	"github.com/holdfast-db/holdfast/internal/lab/setup/pg/pods"
)

// values give Postgres the settings and resources of the cnpg setups. The lab logs in as the
// superuser, without TLS.
const values = `{
	"storage": {"className": %q, "size": %q},
	"archive": {"url": "none"},
	"resources": {"requests": {"cpu": "0", "memory": "0"}},
	"app": {"user": "postgres", "database": "postgres"},
	"postgres": {
		"settings": {"checkpoint_timeout": "30min", "max_wal_size": "3GB"},
		"hba": ["local all all scram-sha-256", "host all all all scram-sha-256"]
	}
}`

const (
	release   = kubernetes.ChartRelease
	volumeDir = "/var/lib/holdfast"
)

// Kinds returns the setup.
func Kinds() []setup.Kind {
	return []setup.Kind{{
		Name: "holdfast-chart", About: "holdfast's Helm chart, three pods, commits wait for one of two standbys, mode required",
		Engine: setup.Postgres, Requires: []place.Capability{place.CanKubernetes, kubernetes.CanChart},
		Hosts: 3, Standbys: 2, Heals: 5 * time.Second,
		Faults: []setup.Fault{setup.HostPower, setup.PodDelete, setup.StandbyPostgres},
		New:    func() setup.System { return &cluster{} },
	}}
}

type cluster struct{ pods.Servers }

func (c *cluster) Deploy(ctx context.Context, env setup.Env) (err error) {
	if c.Namespace, c.Pods, err = kubernetes.Of(env.Hosts); err != nil {
		return err
	}
	c.Client = env.Client
	for i, p := range c.Pods {
		p.Bind(kubernetes.Binding{Pod: fmt.Sprintf("%s-%d", release, i), Container: "postgres", DataDir: volumeDir, RunDir: "/tmp", Log: env.Log(p.Name())})
	}
	if err := c.Namespace.InstallChart(ctx, fmt.Appendf(nil, values, c.Namespace.StorageClass, c.Namespace.StorageSize)); err != nil {
		return err
	}
	c.Template = pg.Instance{User: "postgres", DataDir: volumeDir + "/data", SockDir: "/run/holdfast/agent"}
	if c.ServiceIP, err = c.Namespace.ServiceIP(ctx, release+"-rw"); err != nil {
		return err
	}
	if c.Template.Password, err = c.Namespace.Secret(ctx, release+"-app", "password"); err != nil {
		return err
	}
	if err := c.Start(ctx); err != nil {
		return err
	}
	if c.Template.BinDir, err = pg.FindBinDir(ctx, c.Leader); err != nil {
		return err
	}
	client, err := pg.FindBinDir(ctx, c.Client)
	if err == nil && client != c.Template.BinDir {
		err = fmt.Errorf("the holdfast image has %s, and the study's `image` has %s; build the first with POSTGRES_IMAGE=%s", c.Template.BinDir, client, c.Namespace.Image)
	}
	return err
}

func (c *cluster) Start(ctx context.Context) error {
	return kubernetes.Await(ctx, "three ready members", func() error { return c.healthy(ctx) })
}

// Stop leaves the pods idle.
func (c *cluster) Stop(context.Context) error { return nil }

func (c *cluster) Promise(setup.Fault) setup.Bound { return setup.Bound{Lose: result.LoseNothing} }

func (c *cluster) Versions(ctx context.Context) (map[string]string, error) {
	out, err := c.holdfast(ctx, "version")
	if err != nil {
		return nil, err
	}
	agent, _, _ := strings.Cut(strings.TrimPrefix(out, "holdfast "), "\n")
	server, err := c.Instance().Version(ctx)
	return map[string]string{"postgres": server, "holdfast": agent}, err
}

// holdfast runs the image's binary in the primary's pod.
func (c *cluster) holdfast(ctx context.Context, args ...string) (string, error) {
	out, err := c.Leader.Run(ctx, place.Cmd{Path: "/usr/local/bin/holdfast", Args: args, Env: []string{"HOLDFAST_CONFIG=/run/holdfast/node.yaml"}})
	return string(out), err
}

var agents = http.Client{Timeout: 500 * time.Millisecond, Transport: &http.Transport{DisableKeepAlives: true}}

// passes reports whether one of the agent's health checks succeeds.
func passes(ctx context.Context, p *kubernetes.Pod, path string) bool {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+net.JoinHostPort(p.Addr(), "7480")+path, nil)
	if err != nil || !p.Powered() || p.Addr() == "" {
		return false
	}
	resp, err := agents.Do(req)
	return err == nil && resp.Body.Close() == nil && resp.StatusCode == http.StatusOK
}

// findPrimary updates Leader.
func (c *cluster) findPrimary(ctx context.Context) error {
	i := slices.IndexFunc(c.Pods, func(p *kubernetes.Pod) bool { return passes(ctx, p, "/primary") })
	if i < 0 {
		return errors.New("no pod accepts writes")
	}
	c.Leader = c.Pods[i]
	return nil
}

func (c *cluster) healthy(ctx context.Context) error {
	for _, check := range []func(context.Context) error{c.Namespace.Ready, c.findPrimary, c.Serves, c.Replicates} {
		if err := check(ctx); err != nil {
			return err
		}
	}
	return nil
}

// Stage switches over if the primary's node must not lose power.
func (c *cluster) Stage(ctx context.Context, f setup.Fault) error {
	ctx, cancel := setup.Within(ctx, 10*time.Minute)
	defer cancel()
	if err := c.Start(ctx); err != nil || f != setup.HostPower || c.Leader.Disposable() {
		return err
	}
	i := slices.IndexFunc(c.Pods, (*kubernetes.Pod).Disposable)
	if i < 0 {
		return fmt.Errorf("%w: no pod is on a disposable node", setup.ErrNotStaged)
	}
	if _, err := c.holdfast(ctx, "switchover", c.Pods[i].PodName()); err != nil {
		return err
	}
	return c.Start(ctx)
}

// Recover waits until the Service leads to a primary.
func (c *cluster) Recover(ctx context.Context) (setup.Recovery, error) {
	failed := c.Leader
	o := failed.Outage()
	o.How = "automatic: " + failed.PodName() + " remained the primary"
	err := o.Await(ctx, func(ctx context.Context) error {
		if err := c.findPrimary(ctx); err != nil {
			return err
		}
		if c.Leader != failed {
			o.Promoted = o.Mark(result.EventPromoted, c.Leader.PodName()+" is the new primary")
			o.How = "automatic: holdfast promoted a standby and updated the Service"
		}
		return c.Serves(ctx)
	})
	return o.Recovery, err
}

// Settle implements setup.Healing.
func (c *cluster) Settle(ctx context.Context, _ time.Time) (setup.Recovery, error) {
	return c.Recover(ctx)
}

func (c *cluster) Rejoin(ctx context.Context) (setup.Recovery, error) {
	return c.Namespace.Rejoin(ctx, "both standbys are synchronous again", c.healthy)
}

// DeletePod implements setup.PodDeleter.
func (c *cluster) DeletePod(ctx context.Context) (stopped time.Time, rec setup.Recovery, err error) {
	if stopped, err = c.ShutDown(ctx, c.Leader, c.Leader.Delete); err == nil {
		rec, err = c.Recover(ctx)
	}
	return stopped, rec, err
}

// KeepDown fences a standby.
func (c *cluster) KeepDown(ctx context.Context, h place.Host) (unfence func() error, err error) {
	name := c.Postgres(h).Name
	_, err = c.holdfast(ctx, "fence", name)
	return func() error { _, err := c.holdfast(ctx, "unfence", name); return err }, err
}
