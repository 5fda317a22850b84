// Package pod runs the agent in a pod of the Helm chart's StatefulSet. DESIGN.md explains what it
// needs from Kubernetes, and when.
package pod

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/netip"
	"path/filepath"
	"sync"

	"github.com/holdfast-db/holdfast/internal/cluster/change"
	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/node/admin"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/maintenance"
	"github.com/holdfast-db/holdfast/internal/node/orchestrator"
)

// Options describe the pod. The chart supplies them.
type Options struct {
	Name, Namespace string
	IP              netip.Addr
	Memory          int64 // requested bytes, which size Postgres; 0 keeps its defaults
	ImageMajor      int   // the base image's PostgreSQL version, or 0

	BaseConfig string // node.yaml without cluster, node, listen and members
	Config     string // where the complete node.yaml is written, on tmpfs
	CADir      string // holds ca.crt and ca.key
	NotifyDir  string // holds the keys of the Secret in notify.existingSecret, or is empty
	InitSQL    string // the file with postgres.initSQL as JSON, or empty

	AppUser, AppDatabase, AppPasswordFile string
	AppLocale                             string
	AppExtensions                         []string
	// OwnAppSecret is true if AppPasswordFile comes from a Secret with another name than the generated one.
	OwnAppSecret bool

	// Agent runs the agent until ctx ends, and leaves Postgres running.
	Agent func(ctx context.Context, c *config.Node, p orchestrator.Platform) error
	// Output receives the Postgres log and the progress of a shutdown.
	Output io.Writer
	Log    *slog.Logger
}

// Run runs the agent. When ctx ends, the member steps down and the agent stops; the caller then
// stops Postgres.
func Run(ctx context.Context, o Options) error {
	c, err := o.nodeConfig()
	if err != nil {
		return err
	}
	v := volume{c}
	if err := v.lock(ctx, o.Log); err != nil {
		return err
	}
	c.Postgres.Bin = cmp.Or(c.Postgres.Bin, v.firstPrograms(o.ImageMajor))
	p, err := newPlatform(ctx, o, c)
	if err != nil {
		return err
	}
	c = p.config
	var work sync.WaitGroup
	defer work.Wait()
	running, stop := context.WithCancel(context.WithoutCancel(ctx))
	defer stop()
	work.Go(func() { p.peers.watch(running, p.api.pods, c.Cluster) })
	work.Go(func() { followLog(running, filepath.Join(c.State, "postgres.log"), o.Output) })
	defer context.AfterFunc(ctx, func() {
		o.Log.Info("stopping the pod")
		agent := admin.Client{Socket: api.AdminSocket(c.Run)}
		p.holdStop(running, agent)
		maintenance.StepDown(running, agent, o.Output)
		stop()
	})()
	for {
		if err := v.prepare(o.CADir); err != nil {
			return err
		}
		switch err := o.Agent(running, c, p); {
		case running.Err() != nil:
			return nil
		case !errors.Is(err, change.ErrRemoved):
			return err
		case v.hasData():
			return fmt.Errorf("%s %w, and its volume still has data: "+
				"lower replicas, or delete this pod and the claim data-%[1]s to join again. After a recovery, first copy out the commits that the cluster lacks", c.Node, change.ErrRemoved)
		}
		o.Log.Info("the cluster does not list this pod, which has no data; joining as a new member")
		if err := v.nextMember(); err != nil {
			return err
		}
	}
}
