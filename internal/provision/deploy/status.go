package deploy

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/holdfast-db/holdfast/internal/node/api"
)

// status is the output of `holdfast status --json`, with the questions that a deployment asks of it.
type status api.Status

// pending says what the nodes are not ready for, and is empty when they are.
func (s status) pending(nodes []*node) string {
	for _, n := range nodes {
		switch m, listed := s.member(n.Name); {
		case !listed && slices.Contains(s.Removed, n.Name) && n.found.started():
		case !m.Answers:
			return "the agent of " + n.Name + " to answer at " + n.Address
		case s.Open && !n.Witness && n.Name != s.Primary && m.State != api.StateStreaming:
			return n.Name + " to stream from the primary"
		}
	}
	if !s.Open {
		return "a primary that accepts writes"
	}
	return ""
}

func (s status) member(name string) (api.Member, bool) {
	i := slices.IndexFunc(s.Members, func(m api.Member) bool { return m.Node == name })
	if i < 0 {
		return api.Member{}, false
	}
	return s.Members[i], true
}

// supportedVersion matches 1.1 and later. Builds before 1.0 report their commit or "dev".
var supportedVersion = regexp.MustCompile(`^v?(1\.[1-9]|([2-9]|[1-9]\d+)\.\d)`)

// checkVersions refuses a cluster with an agent from before 1.1, which cannot run beside this version.
func (s status) checkVersions() error {
	for _, m := range s.Members {
		if m.Version != "" && !supportedVersion.MatchString(m.Version) {
			return fmt.Errorf("%w, and no host was changed: %s runs holdfast %s, which is older than 1.1. "+
				"Upgrade the cluster with holdfast 1.1 first, or stop all agents and upgrade them together", ErrRefused, m.Node, m.Version)
		}
	}
	return nil
}

// canFailOver reports whether the cluster has the members for an automatic failover.
func (s status) canFailOver() bool {
	return len(s.Members) >= 3 && slices.ContainsFunc(s.Members, func(m api.Member) bool { return m.Role == api.RoleStandby })
}

// unhealthy says what a member other than the named one has yet to do, or returns "".
func (s status) unhealthy(except string) string {
	for _, m := range s.Members {
		follows := m.Role == api.RoleStandby || m.Role == api.RoleReader
		switch {
		case m.Node == except:
		case !m.Answers:
			return "the agent of " + m.Node + " to answer"
		case m.Fenced:
			return "`holdfast unfence " + m.Node + "`"
		case follows && m.State != api.StateStreaming:
			return m.Node + " to stream from the primary"
		case m.Role == api.RoleStandby && !m.InS && !m.SameZone:
			return m.Node + " to become synchronous"
		}
	}
	if !s.Open {
		return "a primary that accepts writes"
	}
	return ""
}

// unready says what must happen before a member may be taken down, or returns "".
func (s status) unready() string {
	if text := s.unhealthy(""); text != "" || s.FailoverReady || !s.canFailOver() {
		return text
	}
	return "\"Failover: ready\" (" + s.FailoverReason + ")"
}

// inUpgradeOrder puts a member that is down first, then those that matter least, and the primary last.
func (s status) inUpgradeOrder(nodes []*node) []*node {
	rank := func(n *node) int {
		m, _ := s.member(n.Name)
		if !m.Answers {
			return -1
		}
		return slices.Index([]api.Role{api.RoleWitness, api.RoleReader, api.RoleStandby, api.RolePrimary}, m.Role)
	}
	return slices.SortedStableFunc(slices.Values(nodes), func(a, b *node) int { return rank(a) - rank(b) })
}

// status asks the first agent that answers.
func (d *Deployment) status(ctx context.Context) (s status, err error) {
	err = errors.New("no host is reachable")
	for _, n := range d.nodes {
		var out string
		if out, err = n.ssh.Run(ctx, "holdfast", "status", "--json", "--config", n.configFile()); err == nil {
			err = json.NewDecoder(strings.NewReader(out)).Decode(&s)
			break
		}
	}
	return s, err
}
