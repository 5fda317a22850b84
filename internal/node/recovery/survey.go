package recovery

import (
	"context"
	"errors"
	"net"
	"os"
	"slices"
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
	var offered sync.WaitGroup
	if rec.backups.Status().URL != "" {
		c := change.Candidate{Postgres: s.Postgres, Chain: rec.knownChain(s.Last), Survivor: true}
		offered.Go(func() { s.Offer = rec.inst.ArchiveOffer(ctx, c) })
	}
	found := rec.backups.SurveyArchive(ctx)
	offered.Wait()
	if err := change.CheckArchive(found); err != nil {
		return "", s, process.Refusal(err)
	}
	if found.Error != "" && s.Offer.Problem == "" {
		s.Offer.Problem = "cannot tell whether a primary is writing there: " + found.Error
	}
	if err := change.CheckRecovery(s); err != nil {
		return "", s, process.Refusal(err)
	}
	s.Last.LastTimeline = max(s.Last.LastTimeline, found.Highest)
	return rec.warning(ctx, s), s, nil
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
