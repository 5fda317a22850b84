package backup

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/archive/archiveapi"
	"github.com/holdfast-db/holdfast/internal/cluster/change"
	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/node/api"
)

// A cluster whose hosts came from images may have another history than its archive. Every member
// keeps that finding on disk, because the WAL that shows it is removed in time.

type divergedFile struct {
	Format      int                       `json:"format"`
	URL         string                    `json:"url"` // URL/CLUSTER
	Divergence  *archiveapi.Divergence    `json:"divergence,omitempty"`
	LostCommits string                    `json:"lost_commits,omitempty"`
	LastLoss    *api.ArchiveLoss          `json:"last_loss,omitempty"`
	Reports     []archiveapi.DamageReport `json:"damage_reports,omitempty"`
}

// ReadFindings returns what is wrong with the archive at url, as the member with this state
// directory last knew it.
func ReadFindings(stateDir, url string) api.SharedArchiveStatus {
	f, _, _ := filesIn(stateDir).findings.Load() // the other members know too
	if f.URL != url {
		return api.SharedArchiveStatus{}
	}
	return api.SharedArchiveStatus{Diverged: f.Divergence, LostCommits: f.LostCommits, LastLoss: f.LastLoss, Reports: f.Reports}
}

// saveFindings makes the file match st. saved is what it holds. A finding about an archive that
// is no longer configured stays, in case that one is configured again.
func (s *Service) saveFindings(st api.ArchiveStatus, saved *api.ArchiveStatus) {
	if saved.URL != st.URL {
		*saved = api.ArchiveStatus{URL: st.URL, SharedArchiveStatus: ReadFindings(s.StateDir, st.URL)}
	}
	was, is := saved.Diverged, st.Diverged
	if saved.LostCommits == st.LostCommits && (was == nil) == (is == nil) && (is == nil || was.Rival == is.Rival) &&
		lossTime(saved.LastLoss).Equal(lossTime(st.LastLoss)) && slices.Equal(saved.Reports, st.Reports) {
		return
	}
	if s.files.findings.Keep(divergedFile{fileFormat, st.URL, is, st.LostCommits, st.LastLoss, st.Reports}, s.Log) {
		*saved = st
	}
}

// standing asks the members what they know of the cluster's right to the archive.
func (t *term) standing(ctx context.Context) archive.Standing {
	s := t.service
	own, state := s.Status(), s.State().ClusterState
	out := archive.Standing{Cold: own.ArchivedLSN == 0 && s.ArchivedTo != own.URL, Refused: own.Diverged, GivenUp: givenUp(state)}
	for _, b := range state.Chain {
		if b.Forced {
			out.Forced = b.Timeline
		}
	}
	for _, n := range state.Nodes {
		if !out.Cold || n.ID == s.Self || n.Witness {
			continue
		}
		if theirs, err := s.statusOf(ctx, n.ID); err == nil && theirs.URL == own.URL {
			out.Cold = theirs.ArchivedLSN == 0
			if theirs.Diverged != nil && (out.Refused == nil || theirs.Diverged.Rival) {
				out.Refused = theirs.Diverged
			}
		}
	}
	return out
}

// predecessorUntil implements ship.Config.PredecessorUntil. Only a promotion deposes another
// member. Its disk may be slower than ours, which lengthens its timers.
func (t *term) predecessorUntil() time.Time {
	chain := t.service.State().ClusterState.Chain
	if len(chain) < 2 || chain[len(chain)-1].Epoch != t.epoch {
		return time.Time{}
	}
	return t.began.Add(2*t.service.SelfFence + tickInterval)
}

// awaitConfirmed implements ship.Config.AwaitConfirmed. After a planned stop, there may be no majority to ask.
func (t *term) awaitConfirmed(ctx context.Context) {
	for ask := t.service.IsPrimary; ask != nil && !t.stopped && !ask(ctx, t.epoch); {
		if !tick(ctx, nil) {
			return
		}
	}
}

// checkInterval is how often a writer looks whether another primary asks for the archive.
func (c *settings) checkInterval() time.Duration {
	return min(archive.WriterCheck, c.policy.CheckEvery)
}

// newArchiveAdvice says how a cluster that must keep out of its archive gets working backups.
const newArchiveAdvice = "set another archive.url (and archive.copy_to) in node.yaml on every member, and run `holdfast config reload` on each"

func divergedText(url string, d *archiveapi.Divergence) string {
	switch {
	case d == nil:
		return ""
	case d.Rival:
		return fmt.Sprintf("another copy of this cluster was writing to %s, so this one archives nothing. "+
			"`holdfast branch create lost --from %[1]s` shows that copy's commits. To back up this one, %s", url, newArchiveAdvice)
	}
	return fmt.Sprintf("this cluster lacks commits, up to %s, that %s has: its hosts came back from older images, or are copies. It archives nothing. "+
		"Read the lost commits with `holdfast branch create lost --from %[2]s`. To go on without them, %s. To go back to them, see docs/cluster/images.md",
		d.Reach(), url, newArchiveAdvice)
}

// surveyWithin bounds SurveyArchive and listWithin its listing. surveyFor is how long a silent archive is not asked again.
const (
	surveyWithin = 25 * time.Second
	listWithin   = 20 * time.Second
	surveyFor    = 30 * time.Second
)

// silentArchive is the last survey that found no writer.
type silentArchive struct {
	settings *settings
	tip      archiveapi.Tip
	at       time.Time
}

// SurveyArchive finds out for a recovery which timelines the archive has, and whether it has a writer.
func (s *Service) SurveyArchive(ctx context.Context) (out change.Archive) {
	c, t := s.current()
	out.URL = clusterURL(c.URL, s.Cluster)
	if out.URL == "" {
		return out
	}
	ctx, cancel := context.WithTimeout(ctx, surveyWithin)
	defer cancel()
	listing, cancelListing := context.WithTimeout(ctx, listWithin)
	defer cancelListing()
	a, x, err := s.listWAL(listing, c.Archive)
	if errors.Is(err, archive.ErrNoArchive) || err == nil && x.Identity.Owner != "" && x.Identity.Owner != s.Owner {
		return out
	} else if err != nil {
		out.Error = err.Error()
		return out
	}
	tip := x.Tip()
	out.Highest = x.HighestTimeline()
	last := s.silent.Load()
	if tip.End == 0 || t != nil && t.shipping().Admitted || last != nil && last.settings == c && last.tip == tip && time.Since(last.at) < surveyFor {
		return out
	}
	life, err := a.AskWriter(ctx, x.Identity, tip, c.checkInterval())
	out.Written = life != archive.Silent
	if err != nil {
		out.Error = err.Error()
	} else if !out.Written {
		s.silent.Store(&silentArchive{c, tip, time.Now()})
	}
	return out
}

func (s *Service) listWAL(ctx context.Context, c config.Archive) (*archive.Archive, *archive.Index, error) {
	a, err := archive.Open(ctx, archiveOptions(c), s.Cluster)
	if err != nil {
		return nil, nil, err
	}
	id, err := a.ReadIdentity(ctx)
	if err != nil {
		return nil, nil, err
	}
	x, err := a.ListEnd(ctx, id)
	return a, x, err
}
