package kubernetes

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"path"
	"strings"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/infra/kube"
	"github.com/holdfast-db/holdfast/internal/lab/place"
)

const (
	labDir = "/lab" // the volume of the pods in manifests.tmpl
	// startTimeout allows for an image pull or a server's boot.
	startTimeout = 10 * time.Minute
)

// launcher is the site in the user's process.
type launcher struct {
	*provider
	run       string // the name of the run's namespace
	handoff   handoff
	stopAlive context.CancelFunc

	mu          sync.Mutex // serialises Serve and Close
	off         *nodeObject
	deployments int
}

// handoff is what the runner knows of the site.
type handoff struct {
	Info                   place.Info
	Image, StorageSize     string
	StorageClasses         map[string]string
	ClientNode, ClientAddr string
	Disposable             []string
}

// request is what the runner asks of the launcher.
type request struct {
	Op     operation
	Node   string
	Values json.RawMessage // of opChart
}

type operation string

const (
	opNamespace operation = "namespace" // replaces the previous deployment; replies with the name
	opOperators operation = "operators" // replies with []Operator
	opChart     operation = "chart"     // installs the Helm chart in the current deployment
	opOff       operation = "off"
	opOn        operation = "on"
)

// values fill the launcher's templates.
type values struct{ Run, UID, Namespace, Label, Node, Image string }

func (p *provider) Open(ctx context.Context, needs place.Needs) (place.Site, error) {
	layout, err := p.survey(ctx, needs)
	if err != nil {
		return nil, err
	}
	const walGiB = 5 // for WAL, beside the data
	l := &launcher{provider: p, run: p.config.Namespace + "-" + strings.ToLower(rand.Text()[:8]), handoff: handoff{
		Info: p.describe(layout), Image: p.config.Image, ClientNode: layout.client.Name, Disposable: layout.disposable,
		StorageClasses: p.config.StorageClasses, StorageSize: fmt.Sprintf("%dGi", needs.HostSpace>>30+walGiB),
	}}
	alive, stop := context.WithCancel(context.WithoutCancel(ctx))
	l.stopAlive = stop
	go l.keepAlive(alive)
	p.Progress(fmt.Sprintf("starting the client pod in namespace %s on node %s (%s)", l.run, layout.client.Name, p.api.Config.Host))
	if len(layout.disposable) > 0 {
		p.Progress("nodes that may lose power: " + strings.Join(layout.disposable, ", "))
	}
	if err := l.startClient(ctx); err != nil {
		return nil, errors.Join(err, l.Close(context.WithoutCancel(ctx)))
	}
	return l, nil
}

func (l *launcher) keepAlive(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case now := <-time.After(aliveInterval):
			_ = l.annotate(ctx, aliveAnnotation, now.UTC().Format(time.RFC3339)) // the next tick retries
		}
	}
}

func (l *launcher) annotate(ctx context.Context, key, value string) error {
	return kube.Set(ctx, l.api.Resource(namespaces), l.run, "metadata.annotations", map[string]string{key: value})
}

// create ignores Ctrl-C: an abandoned request could create an object after the cleanup.
func (l *launcher) create(ctx context.Context, template string, v values) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Minute)
	defer cancel()
	v.Run = l.run
	return create(ctx, l.api, "", fmt.Sprintf("{{template %q .}}", template), v)
}

func (l *launcher) startClient(ctx context.Context) error {
	if err := l.create(ctx, "namespace", values{Namespace: l.run, Label: runLabel}); err != nil {
		return err
	}
	ns, err := kube.Get[object](ctx, l.api.Resource(namespaces), l.run)
	if err != nil {
		return err
	}
	if err := l.create(ctx, "client", values{UID: string(ns.UID), Node: l.handoff.ClientNode, Image: l.config.Image}); err != nil {
		return err
	}
	starting, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	err = Await(starting, "the client pod", func() error {
		pod, err := kube.Get[podObject](starting, l.api.Resource(pods).Namespace(l.run), place.ClientHost)
		if err != nil {
			return err
		}
		l.handoff.ClientAddr = pod.Status.PodIP
		return pod.notReady()
	})
	if err != nil {
		return err
	}
	return upload(ctx, l.inClient, l.Binary, path.Join(labDir, self))
}

func (l *launcher) inClient(ctx context.Context, argv []string, stdin io.Reader, stdout, stderr io.Writer) error {
	return l.api.Exec(ctx, kube.Container{Namespace: l.run, Pod: place.ClientHost, Name: "lab"}, argv, stdin, stdout, stderr)
}

func (l *launcher) Exec(ctx context.Context, args []string, stdin io.Reader, stdout, stderr io.Writer) error {
	return l.inClient(ctx, append([]string{path.Join(labDir, self)}, args...), stdin, stdout, stderr)
}

func (l *launcher) Info() place.Info         { return l.handoff.Info }
func (l *launcher) RunnerDir() string        { return labDir + "/runner" }
func (l *launcher) Handoff() ([]byte, error) { return json.Marshal(l.handoff) }

func (l *launcher) NewPlace(context.Context) (place.Place, error) {
	return nil, errors.New("only the runner in the client pod can deploy a setup")
}

func (l *launcher) Serve(ctx context.Context, data []byte) ([]byte, error) {
	var req request
	if err := json.Unmarshal(data, &req); err != nil {
		return nil, err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	switch req.Op {
	case opNamespace:
		name, err := l.nextNamespace(ctx)
		return []byte(name), err
	case opOperators:
		found, err := l.operators(ctx)
		if err != nil {
			return nil, err
		}
		return json.Marshal(found)
	case opChart:
		return nil, l.installChart(ctx, req.Values)
	case opOff:
		return nil, l.powerOff(ctx, req.Node)
	case opOn:
		return nil, l.powerOn(ctx)
	}
	return nil, fmt.Errorf("unknown request %q", req.Op)
}

// deployment returns the namespace of the current deployment.
func (l *launcher) deployment() string { return fmt.Sprintf("%s-%d", l.run, l.deployments) }

func (l *launcher) nextNamespace(ctx context.Context) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, removeTimeout)
	defer cancel()
	if err := l.powerOn(ctx); err != nil {
		return "", err
	}
	if err := l.removeDeployments(ctx); err != nil {
		return "", err
	}
	l.deployments++
	v := values{Namespace: l.deployment(), Label: deploymentLabel}
	if err := l.create(ctx, "namespace", v); err != nil {
		return "", err
	}
	return v.Namespace, l.create(ctx, "access", v)
}

func (l *launcher) Close(ctx context.Context) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	defer l.stopAlive()
	return l.remove(ctx)
}
