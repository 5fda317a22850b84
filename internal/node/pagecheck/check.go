package pagecheck

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

const (
	maxFindings = 100
	// confirmPause lies between the two reads that must show the same damage. A write or a
	// replayed record that was under way during the first is over by then.
	confirmPause = time.Second
	// endSlack covers the WAL written since State.End was observed.
	endSlack = 256 << 20
	// A check that gives way pauses for this multiple of the time that a batch took.
	busyPauseFactor = 15
	maxBusyPause    = 5 * time.Second
)

var errNotRunning = errors.New("its Postgres is not running")

// check reads every fork from run.At on. It returns early if the check is replaced or suspended.
func (s *Service) check(ctx context.Context, run *progress) error {
	sizes, err := s.listForks(ctx)
	if err != nil {
		return err
	}
	s.update(func(*savedState) {
		run.Total = 0
		for _, size := range sizes {
			run.Total += size
		}
	})
	p := newPlan(sizes)
	for more := true; more; {
		if err := s.followHintsAndRecheck(ctx); err != nil {
			return err
		}
		if more, err = s.checkBatch(ctx, p, run); err != nil {
			return err
		}
		replaced := false
		s.update(func(*savedState) { replaced = !s.checkContinues() })
		if replaced {
			return nil
		}
		if time.Since(s.savedAt) > saveInterval {
			s.publish()
		}
	}
	return s.finish(ctx, run)
}

// checkBatch checks the next chunks and advances run. It reports whether more follow.
func (s *Service) checkBatch(ctx context.Context, p plan, run *progress) (more bool, err error) {
	chunks := p.batch(run.At, batchPages(s.rate(run.Rate)))
	if len(chunks) == 0 {
		return false, nil
	}
	began := time.Now()
	all, err := s.firstRead(ctx, chunks, run, run.Began)
	if err != nil {
		return false, err
	}
	next := chunks[0]
	for i, e := range all {
		if chunks[i] != next { // a fork is shorter or longer than it was listed
			continue
		}
		if err := s.examine(ctx, next, e, run); err != nil {
			return false, err
		}
		next, more = p.next(next, e.isLastChunk())
		replaced := false
		s.update(func(*savedState) {
			run.At = next
			run.Done += int64(len(e.local.Pages)) * pageSize
			s.failure = ""
			replaced = !s.checkContinues()
		})
		if replaced || !more {
			break
		}
	}
	if slices.ContainsFunc(all, evidence.anyMemberBusy) && s.mayGiveWay(run) {
		s.pause(ctx, min(busyPauseFactor*time.Since(began), maxBusyPause))
	}
	return more, nil
}

// mayGiveWay reports whether nobody waits for run, and it has the time to pause. It stops pausing
// halfway to the alarm page-check-overdue.
func (s *Service) mayGiveWay(run *progress) bool {
	peers := s.State().Peers
	s.mu.Lock()
	defer s.mu.Unlock()
	v := &s.saved
	requested := !run.Routine || s.restart != nil || v.CheckRequested
	damageLikely := s.suspected || v.Case != 0 || len(uncheckedPeerDamage(peers, v.Covers)) > 0
	return !requested && !damageLikely && time.Since(run.Began) < (s.config.Every+overdueGrace)/2
}

// listForks returns the forks on disk and those that the catalogs name.
func (s *Service) listForks(ctx context.Context) (map[api.Fork]int64, error) {
	x, err := s.queryServer(ctx)
	if err != nil {
		return nil, err
	}
	sizes, err := s.dir.forks(x.Version)
	if err != nil {
		return nil, err
	}
	named, err := s.checkCatalogs(ctx)
	for _, f := range named {
		sizes[f] += 0
	}
	return sizes, err
}

// checkCatalogs records the databases whose catalog fails twice, and returns the forks of the others.
func (s *Service) checkCatalogs(ctx context.Context) ([]api.Fork, error) {
	forks, broken, err := s.listCatalog(ctx)
	if len(broken) > 0 && wait.Sleep(ctx, confirmPause) {
		forks, broken, err = s.listCatalog(ctx)
	}
	if err != nil {
		return nil, err
	}
	relation := func(database string) string { return "the catalog of database " + database }
	s.update(func(v *savedState) {
		v.Findings = slices.DeleteFunc(v.Findings, func(f api.PageFinding) bool {
			return f.Problem == api.PageCatalog && !slices.ContainsFunc(slices.Collect(maps.Keys(broken)), func(name string) bool { return relation(name) == f.Relation })
		})
	})
	for name, why := range broken {
		s.record(api.PageFinding{Relation: relation(name), Problem: api.PageCatalog, Detail: why})
	}
	return forks, nil
}

// finish records the result of a complete check, unless a user has asked for a new one meanwhile.
func (s *Service) finish(ctx context.Context, run *progress) error {
	if err := s.recheck(ctx); err != nil {
		return err
	}
	peers := len(s.State().Peers)
	s.update(func(v *savedState) {
		if s.restart != nil {
			return
		}
		v.Last = api.PageCheck{Began: run.Began, Ended: time.Now(), Bytes: run.Done, NotCompared: run.Missed}
		foundNothing := len(v.Findings) == 0 && !run.Overflow
		wasCompared := len(run.Missed) == 0 || len(run.Missed) < peers
		if foundNothing && wasCompared {
			v.CleanAt = run.Began
		}
		v.OnProbation = v.OnProbation && !foundNothing
		v.Running, v.Overflow, v.Covers = nil, run.Overflow, nil
		v.Checks++
		for _, node := range slices.Sorted(maps.Keys(run.Cases)) {
			if !slices.Contains(run.Missed, node) {
				v.Covers = append(v.Covers, run.Cases[node])
			}
		}
		if len(v.Covers) < len(run.Cases) { // spend at most half of the time on a peer that fails
			s.peerDamageCheckAt = time.Now().Add(max(peerPause, time.Since(run.Began)))
		}
		s.Log.Info("page check finished", "read_mb", run.Done>>20, "damaged_relations", len(v.Findings))
	})
	return nil
}

// followHintsAndRecheck does the work that cannot wait for the end of a check: it reads the chunks
// that hints name, and reads known damage again.
func (s *Service) followHintsAndRecheck(ctx context.Context) error {
	defer s.followingHint.Store(false)
	for range len(s.hints) {
		s.followingHint.Store(true)
		if _, err := s.queryServer(ctx); err != nil {
			return err
		}
		if err := s.followHint(ctx, <-s.hints); err != nil {
			s.Suspect()
			return err
		}
	}
	if time.Since(s.recheckedAt) < recheckInterval {
		return nil
	}
	return s.recheck(ctx)
}

// checkableState returns the agent's state, unless the data directory cannot be checked now.
func (s *Service) checkableState() (st State, err error) {
	st = s.State()
	s.update(func(v *savedState) {
		if !st.Running || st.Incarnation != v.Incarnation {
			err = errNotRunning
		}
	})
	return st, err
}

// followHint checks one chunk as it is now.
func (s *Service) followHint(ctx context.Context, at Cursor) error {
	all, err := s.firstRead(ctx, []Cursor{at}, &progress{}, time.Now())
	if err != nil {
		return err
	}
	return s.examine(ctx, at, all[0], &progress{})
}

// firstRead returns the evidence for one or more of the first chunks. Every member has read its part after since.
func (s *Service) firstRead(ctx context.Context, chunks []Cursor, run *progress, since time.Time) ([]evidence, error) {
	st, err := s.checkableState()
	if err != nil {
		return nil, err
	}
	local, err := s.sampleBatch(ctx, chunks, run.Rate, time.Since(since))
	if err != nil {
		return nil, err
	}
	all := make([]evidence, len(local))
	var replicated []Cursor
	for i, x := range local {
		all[i] = evidence{local: x, replicated: isMainFork(chunks[i].Fork) && !x.Unlogged, walEnd: st.End + endSlack}
		if all[i].replicated {
			replicated = append(replicated, chunks[i])
		}
	}
	if len(replicated) == 0 {
		return all, nil
	}
	peers := s.samplePeers(ctx, st, Request{From: replicated[0], More: replicated[1:], Rate: run.Rate, MaxAge: max(time.Since(since), 1)}, run)
	for i := range all {
		if all[i].replicated {
			all[i].peers, peers = peers[0], peers[1:]
		}
	}
	if st.Primary {
		s.readVisibilities(chunks, all)
	}
	return all, nil
}

// examine records the damage that a first read suggests, once that is confirmed.
func (s *Service) examine(ctx context.Context, at Cursor, e evidence, run *progress) error {
	if e.local.failure != nil {
		return e.local.failure
	}
	if !e.hasProblem() || s.extendFinding(at, run) {
		return nil
	}
	f, _, err := s.confirm(ctx, at, run)
	if err == nil && f.Problem != "" {
		s.record(f)
		s.publish()
	}
	return err
}

// readVisibilities notes the holes in a primary's chunks that the visibility map contradicts. That needs no second member.
func (s *Service) readVisibilities(chunks []Cursor, all []evidence) {
	isHole := func(p api.Page) bool { return p.State <= zeroed }
	checksums := s.server().Checksums
	_ = s.dir.as(func() error { // a map that cannot be read says nothing
		for n := range all {
			e := &all[n]
			hasHole := len(e.local.Pages) != chunkBlocks || slices.ContainsFunc(e.local.Pages, isHole)
			if !e.replicated || !hasHole {
				continue
			}
			for i, set := range s.dir.visible(chunks[n].Fork, chunks[n].Block, checksums) {
				e.allVisible[i] = set && isHole(e.local.page(i))
			}
		}
		return nil
	})
}

// samplePeers returns the peers' samples for each chunk of req, and notes in run who lacked one.
func (s *Service) samplePeers(ctx context.Context, st State, req Request, run *progress) [][]sample {
	for i, p := range st.Peers {
		confirming := req.After != 0 // a confirmation also asks the peers that have lately failed
		mayAsk := confirming || time.Now().After(s.pausedUntil[p.Node])
		st.Peers[i].Serving = p.Serving && st.Serving && mayAsk
	}
	req.Timeline = st.Timeline
	began := time.Now()
	samples, silent, incomplete := s.askPeersForBatch(ctx, st.Peers, req)
	for _, node := range silent {
		if slices.ContainsFunc(st.Peers, func(p Peer) bool { return p.Node == node && p.Serving }) {
			s.pausedUntil[node] = time.Now().Add(min(10*time.Since(began), 10*peerPause))
		}
	}
	for _, node := range incomplete {
		s.update(func(*savedState) {
			if !slices.Contains(run.Missed, node) {
				run.Missed = append(run.Missed, node)
			}
		})
	}
	return samples
}

// gatherEvidence collects evidence that a truncation or a drop cannot falsify: the peers have replayed all
// that preceded the local read, and the relation still exists afterwards.
func (s *Service) gatherEvidence(ctx context.Context, at Cursor, run *progress) (e evidence, name string, err error) {
	if _, err := s.queryServer(ctx); err != nil {
		return e, "", err
	}
	if e.local, err = s.sample(ctx, at, run.Rate, true); err != nil {
		return e, "", err
	}
	x, err := s.queryServer(ctx)
	if err != nil {
		return e, "", err
	}
	e.walEnd = x.end
	if e.walEnd != 0 && isMainFork(at.Fork) {
		e.peers = s.samplePeers(ctx, s.State(), Request{From: at, Rate: run.Rate, After: e.walEnd}, run)[0]
	}
	if name, e.replicated, err = s.lookUp(ctx, at.Fork); err != nil {
		return e, "", err
	}
	e.replicated = e.replicated && !e.local.Unlogged
	if s.State().Primary {
		all := []evidence{e}
		s.readVisibilities([]Cursor{at}, all)
		e = all[0]
	}
	_, err = s.checkableState()
	return e, name, err
}

// confirm returns the first block of a chunk that is damaged in the same way in two reads. The
// finding's Problem is empty if there is none.
func (s *Service) confirm(ctx context.Context, at Cursor, run *progress) (api.PageFinding, evidence, error) {
	before, _, err := s.gatherEvidence(ctx, at, run)
	if !before.hasProblem() || err != nil {
		return api.PageFinding{}, before, err
	}
	wait.Sleep(ctx, confirmPause)
	if slices.Contains(before.allVisible[:], true) {
		if err := s.checkpoint(ctx); err != nil {
			return api.PageFinding{}, before, err
		}
	}
	e, name, err := s.gatherEvidence(ctx, at, run)
	for i := 0; i < chunkBlocks && err == nil; i++ {
		was, _ := before.judge(i)
		p, good := e.judge(i)
		damagedInBoth := p != "" && was != ""
		if damagedInBoth && e.local.page(i) == before.local.page(i) {
			s.keepCopies(at, e)
			block := at.Block + uint32(i)
			f := api.PageFinding{Relation: name, File: at.Fork, Block: block, Through: block, Problem: p, Page: e.local.page(i)}
			if good >= 0 {
				f.SoundPageIdentity = e.peers[good].page(i).Identity
			}
			return f, e, nil
		}
	}
	return api.PageFinding{}, e, err
}

// keptDir holds copies of damaged pages that still look like pages. A majority can be wrong.
const (
	keptDir = "damaged-pages"
	maxKept = 1024
)

// keepCopies saves the damaged pages of a chunk in keptDir.
func (s *Service) keepCopies(at Cursor, e evidence) {
	dir := filepath.Join(s.StateDir, keptDir)
	kept, _ := os.ReadDir(dir)
	for i, slots := 0, maxKept-len(kept); (i+1)*pageSize <= len(e.local.Data) && slots > 0; i++ {
		if p, _ := e.judge(i); p == api.PageOutvoted || p == api.PageOutdated || p == api.PageDisputed || p == api.PageChecksum {
			name := fmt.Sprintf("%s.block-%d", strings.ReplaceAll(string(at.Fork), "/", "-"), at.Block+uint32(i))
			err := os.MkdirAll(dir, 0o700)
			if err == nil {
				err = os.WriteFile(filepath.Join(dir, name), e.local.Data[i*pageSize:][:pageSize], 0o600)
			}
			if err != nil {
				s.Log.Warn("cannot keep a copy of a damaged page", "error", err)
				return
			}
			slots--
		}
	}
}

// extendFinding adds a suspect chunk to its fork's finding, and reports whether it needs no
// confirmation now. That keeps a check fast when a whole file or disk is damaged.
func (s *Service) extendFinding(at Cursor, run *progress) (done bool) {
	s.update(func(v *savedState) {
		if i := slices.IndexFunc(v.Findings, func(f api.PageFinding) bool { return f.File == at.Fork }); i >= 0 {
			f := &v.Findings[i]
			done = at.Block+chunkBlocks > f.Block
			if at.Block > f.Through {
				f.Through = at.Block
			}
		} else if len(v.Findings) >= maxFindings {
			v.Overflow, run.Overflow, done = true, true, true
			if v.Running != nil {
				v.Running.Overflow = true
			}
		}
	})
	return done
}

// record adds a finding, or replaces that of the same fork. New damage calls for a complete check.
func (s *Service) record(f api.PageFinding) {
	if st := s.State(); st.Primary {
		f.PrimaryTimeline, f.PrimaryWALEnd = st.Timeline, st.End
	}
	s.update(func(v *savedState) {
		if i := slices.IndexFunc(v.Findings, sameSubjectAs(f)); i >= 0 {
			old := v.Findings[i]
			f.Through, f.Found = max(f.Through, old.Through), old.Found
			f.PrimaryTimeline, f.PrimaryWALEnd = old.PrimaryTimeline, old.PrimaryWALEnd
			v.Findings[i] = f
			return
		}
		f.Found = time.Now()
		v.Findings = append(v.Findings, f)
		if !s.checkContinues() {
			v.CheckRequested = true
		}
		v.Found++
		v.Latest = f
		v.rememberIfPrimary(f)
		s.Log.Error("damaged page", "relation", f.Relation, "file", f.File, "block", f.Block, "problem", f.Problem)
	})
}

// recheck drops the findings whose damage is shown to be gone.
func (s *Service) recheck(ctx context.Context) error {
	findings, began := s.Status().Damage, time.Now()
	defer func() { s.recheckedAt = time.Now().Add(4 * time.Since(began)) }() // leave time for the check itself
	if slices.ContainsFunc(findings, func(f api.PageFinding) bool { return f.Problem == api.PageCatalog }) {
		if _, err := s.checkCatalogs(ctx); err != nil {
			return err
		}
	}
	for _, f := range findings {
		if f.Problem == api.PageCatalog {
			continue
		}
		gone, err := s.damageIsGone(ctx, f)
		if err != nil {
			return err
		}
		if gone {
			s.Log.Info("damage is gone", "relation", f.Relation, "file", f.File)
			s.update(func(v *savedState) { v.Findings = slices.DeleteFunc(v.Findings, sameSubjectAs(f)) })
		}
	}
	if len(findings) > 0 {
		s.publish()
	}
	return nil
}

// damageIsGone reads the blocks of f again. If it finds other damage among them, it records that.
func (s *Service) damageIsGone(ctx context.Context, f api.PageFinding) (bool, error) {
	at := chunkOf(f)
	e, name, err := s.gatherEvidence(ctx, at, &progress{})
	if err != nil {
		return false, err
	}
	if p, damaged := e.stillDamaged(f, len(s.State().Peers)); damaged {
		f.Problem, f.Relation = p, name
		s.record(f)
		return false, nil
	}
	if st := s.State(); st.Timeline == f.PrimaryTimeline { // otherwise checkOverwritesAtPeers decides
		if e.showsOverwrite(f, st.Chain) {
			s.raiseRowsLost(f)
		}
		s.forgetPrimaryFinding(f)
	}
	for ; at.Block <= f.Through; at.Block += chunkBlocks {
		next, e, err := s.confirm(ctx, at, &progress{})
		if next.Problem != "" {
			s.record(next)
		}
		if err != nil || next.Problem != "" {
			return false, err
		}
		if e.isLastChunk() {
			break
		}
	}
	return true, nil
}
