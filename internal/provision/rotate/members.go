package rotate

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/infra/pki"
	"github.com/holdfast-db/holdfast/internal/infra/remote"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/postgres/apps"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// StepCommand is the hidden subcommand of `holdfast cert` that passes an api.RotateRequest from its
// standard input to the local agent, and prints the reply.
const StepCommand = "rotate-step"

// member is a member as its host describes it.
type member struct {
	ssh    remote.Host
	path   string // of its node.yaml
	yaml   []byte
	config *config.Node
	reply  api.RotateReply // the latest
	next   pki.Identity
}

func (m *member) name() string { return m.config.Node }

func (m *member) step(ctx context.Context, q api.RotateRequest) error {
	request, err := json.Marshal(q)
	if err != nil {
		return err
	}
	var out bytes.Buffer
	err = m.ssh.Exec(ctx, remote.Cmd{Args: []string{"holdfast", "cert", StepCommand, "--config", m.path}, Stdin: bytes.NewReader(request), Stdout: &out})
	if err != nil {
		return fmt.Errorf("%s: %w", m.name(), err)
	}
	m.reply = api.RotateReply{}
	if err := json.Unmarshal(out.Bytes(), &m.reply); err != nil {
		return fmt.Errorf("read the reply of %s: %w", m.name(), err)
	}
	if m.reply.Error != "" {
		return fmt.Errorf("%s: step %s: %s", m.name(), q.Step, m.reply.Error)
	}
	return nil
}

// listScript prints the path and the text of each node.yaml, and ends both with a zero byte.
const listScript = `for f in /etc/holdfast/*/node.yaml; do [ ! -f "$f" ] || { printf '%s\0' "$f"; cat "$f"; printf '\0'; }; done`

// inspect returns the member of the cluster on a host. With no name, the host must have one cluster.
func inspect(ctx context.Context, ssh remote.Host, name string) (*member, error) {
	out, err := ssh.Script(ctx, listScript)
	if err != nil {
		return nil, err
	}
	var found []*member
	for file := range slices.Chunk(strings.Split(out, "\x00"), 2) {
		if len(file) < 2 {
			break
		}
		c, err := config.ParseNode(ssh.Target+":"+file[0], []byte(file[1]))
		if err != nil {
			return nil, err
		}
		if name == "" || c.Cluster == name {
			found = append(found, &member{ssh: ssh, path: file[0], yaml: []byte(file[1]), config: c})
		}
	}
	switch {
	case len(found) == 0:
		return nil, fmt.Errorf("%w: %s has no node.yaml of that cluster in /etc/holdfast: give the ssh destination of a member", ErrRefused, ssh.Target)
	case len(found) > 1:
		return nil, fmt.Errorf("%w: %s has members of several clusters: choose one with --name", ErrRefused, ssh.Target)
	}
	return found[0], found[0].step(ctx, api.RotateRequest{Step: api.RotateInspect})
}

// findMembers asks one member for the others. Every member must take part, or it would be locked out.
func (r *rotation) findMembers(ctx context.Context) error {
	first, err := inspect(ctx, r.first, r.Cluster)
	if err != nil {
		return err
	}
	r.Cluster = first.config.Cluster
	hosts := first.reply.Members.Hosts
	for _, name := range slices.Sorted(maps.Keys(r.SSH.Targets)) {
		if _, listed := first.reply.Members.Host(cluster.NodeID(name)); !listed {
			return fmt.Errorf("%w: cluster %s has no member %q", ErrRefused, r.Cluster, name)
		}
	}
	if self, _ := first.reply.Members.Host(first.reply.Member.Name); r.access.MemberHost(first.name(), self.Address).Target != first.ssh.Target {
		r.access.Targets[first.name()] = first.ssh.Target
	}
	r.members = make([]*member, len(hosts))
	err = remote.Each(hosts, func(i int, h cluster.Host) (err error) {
		m := first
		if h.Identity != first.reply.Member {
			m, err = inspect(ctx, r.access.MemberHost(string(h.Name), h.Address), r.Cluster)
		}
		switch {
		case errors.Is(err, ErrRefused):
			return err
		case err != nil:
			return fmt.Errorf("%w\nEvery member must take part. Start %s, give its ssh destination with --ssh %[2]s=HOST, or remove it with `holdfast cluster leave %[2]s`", err, h.Name)
		case m.reply.Member != h.Identity || !pki.SameCluster(m.reply.CA, first.reply.CA):
			return fmt.Errorf("%w: %s is not the host of the member %s: give that with --ssh %[3]s=HOST", ErrRefused, m.ssh.Target, h.Name)
		}
		r.members[i] = m
		return nil
	})
	if err != nil {
		return err
	}
	if r.before, err = r.status(ctx); err != nil {
		return err
	}
	if !r.before.Known || r.before.Upgrade.Active() || r.before.Rollback.Active() {
		return fmt.Errorf("%w: %s", ErrRefused, strings.Join(r.before.Waiting, "; "))
	}
	return nil
}

func (r *rotation) status(ctx context.Context) (s api.Status, err error) {
	m := r.members[0]
	out, err := m.ssh.Run(ctx, "holdfast", "status", "--json", "--config", m.path)
	if json.Unmarshal([]byte(out), &s) == nil { // an unhealthy cluster has a status too
		return s, nil
	}
	return s, fmt.Errorf("read the status on %s: %w", m.name(), cmp.Or(err, errors.New("unexpected output")))
}

func (r *rotation) rolesWithPasswords(ctx context.Context) ([]string, error) {
	m := r.members[0]
	var roles []apps.Role
	out, err := m.ssh.Run(ctx, "holdfast", "role", "list", "--json", "--config", m.path)
	if err == nil {
		err = json.Unmarshal([]byte(out), &roles)
	}
	if err != nil {
		return nil, fmt.Errorf("list the roles on %s: %w", m.name(), err)
	}
	names := []string{}
	for _, role := range roles {
		if role.HasPassword {
			names = append(names, role.Name)
		}
	}
	return names, nil
}

// await polls the status until pending returns "".
func (r *rotation) await(ctx context.Context, pending func(api.Status) string) error {
	var why string
	for deadline := time.Now().Add(r.Timeout); time.Now().Before(deadline); {
		if !wait.Sleep(ctx, time.Second) { // so the status shows the effects of the last step
			return context.Cause(ctx)
		}
		s, err := r.status(ctx)
		if err != nil {
			why = err.Error()
		} else {
			why = pending(s)
		}
		if why == "" {
			return nil
		}
	}
	return errors.New(why)
}

// awaitRecovered waits until all that worked before the rotation works again.
func (r *rotation) awaitRecovered(ctx context.Context) error {
	return r.await(ctx, func(s api.Status) string {
		for _, was := range r.before.Members {
			i := slices.IndexFunc(s.Members, func(m api.Member) bool { return m.Node == was.Node })
			switch {
			case i < 0:
			case was.Answers && !s.Members[i].Answers:
				return "the agent of " + was.Node + " does not answer"
			case was.State == api.StateStreaming && !slices.Contains([]api.State{api.StateStreaming, api.StateOpen}, s.Members[i].State):
				return was.Node + " does not stream from the primary"
			}
		}
		if !s.Known || r.before.Open && !s.Open {
			return "the cluster accepts no writes"
		}
		return ""
	})
}
