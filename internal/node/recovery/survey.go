package recovery

import (
	"context"
	"errors"
	"net"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/cluster/change"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/membersync"
	"github.com/holdfast-db/holdfast/internal/node/process"
	"github.com/holdfast-db/holdfast/internal/node/quorum"
	"github.com/holdfast-db/holdfast/internal/node/transport"
)

// surveyTimeout is how long a member may take to answer.
const surveyTimeout = 2 * time.Second

// survey collects the facts for a recovery. stopped is this node's Postgres once the recovery
// has stopped it, and nil before.
func (rec *Recoverer) survey(ctx context.Context, members cluster.Membership, stopped *cluster.Postgres) change.Survey {
	hosts := slices.DeleteFunc(slices.Clone(members.Hosts), func(h cluster.Host) bool { return h.Name == rec.proc.Self })
	s := change.Survey{Self: rec.proc.Self, Peers: make([]change.Peer, len(hosts))}
	var all sync.WaitGroup
	for i, h := range hosts {
		all.Go(func() { s.Peers[i] = rec.surveyPeer(ctx, h, members) })
	}
	if stopped == nil {
		limited, cancel := context.WithTimeout(ctx, rec.store.Timeout)
		defer cancel()
		_, err := rec.store.ReadValue(limited)
		s.Quorum, s.Voter = err == nil, rec.store.VoterID()
	}
	all.Wait()
	if stopped != nil {
		s.Last, s.Postgres = rec.saved.State, *stopped
		return s
	}
	// The local log is read last: a leader that has just lost its majority may still append to it.
	s.Last, s.Postgres = rec.lastKnownState(), rec.obs.Latest().Postgres
	return s
}

// checkArchive completes a check that the members have passed. The recovered primary asks the
// archive again before it writes there.
func (rec *Recoverer) checkArchive(ctx context.Context, s change.Survey) (warning string, _ change.Survey, _ error) {
	found := rec.backups.SurveyArchive(ctx)
	if err := change.CheckArchive(found); err != nil {
		return "", s, process.Refusal(err)
	}
	s.Last.LastTimeline = max(s.Last.LastTimeline, found.Highest)
	return strings.TrimSpace(rec.warning(ctx, s) + "\n" + change.ArchiveExposure(found, s.Postgres)), s, nil
}

func (rec *Recoverer) surveyPeer(ctx context.Context, h cluster.Host, ours cluster.Membership) change.Peer {
	p := change.Peer{Name: h.Name, Address: h.Postgres}
	var list membersync.Message
	var local api.Local
	var disk change.Founder
	var inspected bool
	var all sync.WaitGroup
	all.Go(func() {
		_ = rec.client.PostOnce(ctx, h, surveyTimeout, transport.PathMembers, membersync.Message{}, &list)
	})
	all.Go(func() {
		p.Agent = rec.client.PostOnce(ctx, h, surveyTimeout, transport.PathStatus, struct{}{}, &local) == nil
	})
	all.Go(func() {
		inspected = rec.client.PostOnce(ctx, h, surveyTimeout, transport.PathFounding, struct{}{}, &disk) == nil
	})
	all.Go(func() {
		var v quorum.Value
		p.Quorum = rec.client.PostOnce(ctx, h, surveyTimeout, transport.PathRead, struct{}{}, &v) == nil && v.Version > 0 && !rec.store.IsForeign(v)
	})
	if h.Postgres != "" && h.Postgres != rec.proc.Member.Postgres {
		p.Listening = postgresListens(ctx, rec.proc.Platform().Resolve(h.Postgres))
	}
	all.Wait()
	p.Recovering = list.Recovering
	p.MovedOn = list.Membership.After(ours) && !rec.proc.Lineage.Get().Differs(list.Side(h.Identity).Lineage)
	p.Postgres, p.Voter = local.Postgres, disk.Voter
	p.Blank = inspected && p.Voter == 0 && !disk.HasData && !p.Postgres.Exists
	if p.Listening && !p.Postgres.Running { // its agent has not polled yet, or does not manage that server
		p.Agent = false
	}
	return p
}

// postgresListens reports whether a server accepts a connection and does not close it at once,
// as a load balancer without a backend would. A frozen server counts.
func postgresListens(ctx context.Context, address string) bool {
	d := net.Dialer{Timeout: surveyTimeout}
	c, err := d.DialContext(ctx, "tcp", address)
	if err != nil {
		return false
	}
	defer c.Close() //nolint:errcheck // only probed
	_ = c.SetDeadline(time.Now().Add(surveyTimeout))
	request, _ := (&pgproto3.SSLRequest{}).Encode(nil)
	if _, err = c.Write(request); err == nil {
		_, err = c.Read(make([]byte, 1))
	}
	return err == nil || errors.Is(err, os.ErrDeadlineExceeded)
}
