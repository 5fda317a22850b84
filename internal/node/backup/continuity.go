package backup

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// One URL can name other storage on each member: an unmounted share is an empty local directory.
// This file keeps a cluster to one archive. A primary does not start an archive that is known to
// exist, and each standby checks that it sees what the primary stores.

const (
	lookTimeout = 5 * time.Second
	// startAnewFor is how long `backup create --new-archive` allows a new archive.
	startAnewFor = 30 * time.Second
)

// inUseFile lists the configured archives to which the cluster has written.
type inUseFile struct {
	Format int      `json:"format"`
	URLs   []string `json:"urls"`
	Name   string   `json:"name,omitempty"` // of the archive at those URLs; empty: the cluster's first
}

func (s *Service) readInUse() []string {
	f := s.files.inUse.Restore(s.Log) // the other members know too
	if f.Name != s.Cluster && (f.Name != "" || len(s.Predecessors) > 0) {
		return nil
	}
	return f.URLs
}

// markInUse records that these archives exist, and forgets those that are no longer configured.
// It runs at every tick, and so repeats a failed write.
func (s *Service) markInUse(urls ...string) {
	s.inUseMu.Lock()
	defer s.inUseMu.Unlock()
	s.mu.Lock()
	c, before := s.settings, s.inUse
	s.inUse = slices.DeleteFunc([]string{c.URL, c.CopyTo.URL}, func(url string) bool {
		return url == "" || !slices.Contains(before, url) && !slices.Contains(urls, url)
	})
	now := s.inUse
	s.mu.Unlock()
	if s.inUseUnsaved || !slices.Equal(before, now) {
		s.inUseUnsaved = !s.files.inUse.Keep(inUseFile{fileFormat, now, s.Cluster}, s.Log)
	}
}

// usesArchive reports whether the member knows the archive at url to exist. Release daba46d has only the positions.
func usesArchive(st api.ArchiveStatus, url string) bool {
	return st.URL == url && (st.InUse || st.ArchivedLSN != 0) || st.CopyURL == url && (st.CopyInUse || !st.LastCopy.IsZero())
}

// mayStart returns the check for an archive that looks empty on this primary.
func (t *term) mayStart(o archive.Options) func(context.Context) error {
	s, url := t.service, clusterURL(o.URL, t.service.Cluster)
	return func(ctx context.Context) error {
		others := slices.DeleteFunc(slices.Clone(s.State().ClusterState.Nodes), func(n cluster.Node) bool { return n.ID == s.Self || n.Witness || n.Reader })
		inUse := usesArchive(s.Status(), url) || slices.ContainsFunc(others, func(n cluster.Node) bool {
			theirs, _ := s.statusOf(ctx, n.ID)
			return usesArchive(theirs, url)
		})
		if !inUse {
			return nil
		}
		agreed := o.Directory() == "" // every member may have lost the same mount
		for _, n := range others {
			ctx, cancel := context.WithTimeout(ctx, lookTimeout)
			out, err := s.call(ctx, n.ID, Request{Op: OpLook, URL: url})
			cancel()
			if out.Found {
				return fmt.Errorf("%s is empty on %s, but %s sees the cluster's archive there: mount the same storage, or correct the endpoint", url, s.Self, n.ID)
			}
			agreed = agreed && err == nil
		}
		if asked := t.startAnew.Load(); !agreed && (asked == nil || time.Since(*asked) > startAnewFor) {
			return fmt.Errorf("%s is empty, but the cluster has archived there: mount it or, if it is lost, run `holdfast backup create --new-archive`", url)
		}
		s.Log.Error("the archive is gone; starting a new one", "archive", url)
		t.noteLoss(url+" was found empty, and a new archive was started there", false)
		return nil
	}
}

// look reports whether this member sees the cluster's archive, or its copy, at url.
func (s *Service) look(ctx context.Context, c *settings, url string) (bool, error) {
	for _, o := range []archive.Options{archiveOptions(c.Archive), {Options: c.CopyTo.Options}} {
		if clusterURL(o.URL, s.Cluster) != url {
			continue
		}
		a, err := archive.Open(ctx, o, s.Cluster)
		if err != nil {
			return false, err
		}
		id, err := a.ReadIdentity(ctx)
		if errors.Is(err, archive.ErrNoArchive) {
			return false, nil
		}
		return err == nil && id.Owner == s.Owner, err
	}
	return false, fmt.Errorf("%s does not have the archive %s", s.Self, url)
}

// allowNewArchive lets the term start an archive in place of a lost one, and waits until it has.
func (t *term) allowNewArchive(ctx context.Context) error {
	t.startAnew.Store(new(time.Now()))
	wait.Signal(t.copyNow)
	ctx, cancel := context.WithTimeout(ctx, 8*time.Second)
	defer cancel()
	for !caughtUp(t.shipping()) && wait.Sleep(ctx, 50*time.Millisecond) {
	}
	err := t.shipping().Err
	if err != nil {
		t.startAnew.Store(nil)
	}
	return err
}

// watchSharing runs on every member, and raises an alarm on a standby that does not see the
// primary's newest WAL. One of the two has the wrong storage.
func (s *Service) watchSharing(ctx context.Context) {
	var w sharingWatcher
	for tick(ctx, nil) {
		s.Alarms.Set(alarm.ArchiveNotShared, w.check(ctx, s))
	}
}

type sharingWatcher struct {
	settings *settings
	archive  *archive.Archive
	timeline cluster.Timeline
	next     time.Time
	failures int
	text     string
}

func (w *sharingWatcher) check(ctx context.Context, s *Service) string {
	state := s.State()
	s.mu.Lock()
	c, primary, heard := s.settings, s.primary, s.heard
	s.mu.Unlock()
	self, _ := state.ClusterState.Node(s.Self)
	if c != w.settings || state.ClusterState.Primary.Node == s.Self || self.Reader || primary.URL != clusterURL(c.URL, s.Cluster) {
		*w = sharingWatcher{settings: c}
		return ""
	}
	if primary.Recipients != "" && primary.Recipients != c.recipients {
		return fmt.Sprintf("archive.age_recipients differs between %s and the primary, so your key may not open all of the archive: make it identical", s.Self)
	}
	chain := xlog.History(state.ClusterState.Chain)
	if time.Since(heard) > silence || primary.Error != "" || primary.LastUpload.IsZero() || len(chain) == 0 || primary.timeline != chain.Timeline() ||
		w.timeline == state.ClusterState.Timeline && time.Now().Before(w.next) {
		return w.text
	}
	sees, err := w.sees(ctx, s, state, primary.ArchiveStatus)
	w.timeline, w.next = state.ClusterState.Timeline, time.Now().Add(min(auditRetry, c.policy.CheckEvery))
	switch w.failures++; {
	case sees:
		w.text, w.failures, w.next = "", 0, time.Now().Add(c.policy.CheckEvery)
	case w.failures == 1: // a prune may have overtaken the primary's status
	case err == nil || errors.Is(err, archive.ErrNoArchive):
		w.text = fmt.Sprintf("%s does not see the WAL that %s stored in %s: mount the same storage on every member", s.Self, state.ClusterState.Primary.Node, primary.URL)
	default:
		w.text = fmt.Sprintf("%s cannot read the archive, and could not continue it after a failover: %v", s.Self, err)
	}
	return w.text
}

func (w *sharingWatcher) sees(ctx context.Context, s *Service, state State, primary api.ArchiveStatus) (_ bool, err error) {
	ctx, cancel := context.WithTimeout(ctx, 2*lookTimeout)
	defer cancel()
	if w.archive == nil {
		if w.archive, err = archive.Open(ctx, archive.Options{Options: w.settings.Options}, s.Cluster); err != nil {
			return false, err
		}
	}
	id, err := w.archive.ReadIdentity(ctx)
	if err != nil || id.Owner != "" && id.Owner != s.Owner {
		return false, err
	}
	return w.archive.Reaches(ctx, id, state.ClusterState.Chain, primary.StoredLSN)
}
