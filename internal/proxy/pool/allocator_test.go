package pool

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"
)

func TestBudget(t *testing.T) {
	now := time.Now()
	for name, c := range map[string]struct {
		budget          budget
		total, perGroup int
	}{
		"before a login":      {budget{pools: 1}, firstBudget, 0},
		"alone":               {budget{usable: 97, pools: 1}, 77, 0},
		"three pools":         {budget{usable: 97, pools: 3, size: 50}, 25, 50},
		"too many pools":      {budget{usable: 97, pools: 90}, 1, 0},
		"its share is pinned": {budget{usable: 47, pools: 3, pinned: 13}, 18, 0},
		"all is pinned":       {budget{usable: 47, pools: 3, pinned: 37}, 37, 0},
		"earlier agents":      {budget{usable: 97}, 77, uncountedSize},
		"crowded":             {budget{usable: 97, pools: 1, others: 60, measured: now}, 32, 0},
		"crowded a while ago": {budget{usable: 97, pools: 1, others: 60, measured: now.Add(-crowdedFor)}, 77, 0},
	} {
		if total, perGroup := c.budget.total(now), c.budget.perGroup(); total != c.total || perGroup != c.perGroup {
			t.Errorf("%s: %d in all, %d per group", name, total, perGroup)
		}
	}
}

func TestProbesLeaveConnectionsFree(t *testing.T) {
	now := time.Now()
	for name, c := range map[string]struct {
		budget       budget
		places, want int
	}{
		"before a login": {budget{pools: 1}, firstBudget, 1},
		"alone":          {budget{usable: 97, pools: 1, measured: now}, 77, 14},
		"three pools":    {budget{usable: 97, pools: 3, others: 50, measured: now}, 25, 4},
		"crowded":        {budget{usable: 97, pools: 1, others: 60, measured: now}, 32, 1},
		"pool_size":      {budget{usable: 97, pools: 1, size: 2}, 2, 2},
		"a large server": {budget{usable: 997, pools: 1}, 797, maxProbes},
	} {
		if got := c.budget.probes(c.places, now); got != c.want {
			t.Errorf("%s: %d", name, got)
		}
	}
}

// scene is an allocator with a budget of two, at a fixed time.
type scene struct {
	allocator
	now time.Time
}

func newScene() *scene { return &scene{allocator{budget: budget{usable: 3, pools: 1}}, time.Now()} }

func (s *scene) idle(g *group, owned bool, unused time.Duration) *backend {
	b := &backend{group: g, login: &profile{}, idleSince: s.now.Add(-unused)}
	if owned {
		b.owner = &client{group: g}
	}
	s.backends = append(s.backends, b)
	s.reserve(g, 1)
	return b
}

func (s *scene) wait(g *group, waited time.Duration) *waiter {
	w := &waiter{client: &client{group: g, login: &profile{}}, since: s.now.Add(-waited), granted: make(chan grant, 1)}
	s.enqueue(w)
	return w
}

func TestAllocatorChooses(t *testing.T) {
	const long = time.Minute
	for name, arrange := range map[string]func(s *scene, own, other *group) (want grant){
		"a new backend before another client's": func(s *scene, own, _ *group) grant {
			s.idle(own, true, long)
			return grant{reserved: true}
		},
		"the newest without a client": func(s *scene, own, _ *group) grant {
			s.idle(own, false, long)
			return grant{backend: s.idle(own, false, time.Second)}
		},
		"the one idle longest": func(s *scene, own, _ *group) grant {
			s.idle(own, true, time.Second)
			return grant{backend: s.idle(own, true, long)}
		},
		"no pinned or busy one": func(s *scene, own, _ *group) grant {
			s.idle(own, true, long).pinned, s.idle(own, true, long).claimed = true, true
			return grant{}
		},
		"another group's without a client first": func(s *scene, own, other *group) grant {
			s.idle(own, true, long)
			return grant{s.idle(other, false, 0), true}
		},
		"its own group's at pool_size": func(s *scene, own, other *group) grant {
			s.budget.size = 1
			s.idle(other, false, long)
			return grant{backend: s.idle(own, true, time.Second)}
		},
		"no login after a refusal": func(s *scene, own, _ *group) grant {
			own.refusedUntil = s.now.Add(time.Second)
			s.idle(own, true, long).login.options = "other"
			return grant{}
		},
		"not from a busy group with an equal share": func(s *scene, own, other *group) grant {
			s.idle(own, true, 0).claimed = true
			s.idle(other, true, evictAfter/2)
			return grant{}
		},
		"not from a client that has just logged in": func(s *scene, _, other *group) grant {
			s.idle(other, true, 0).claimed = true
			s.idle(other, true, 0).announced = true
			return grant{}
		},
		"from a busy group with more than its share": func(s *scene, _, other *group) grant {
			s.idle(other, true, 0).claimed = true
			return grant{s.idle(other, true, 0), true}
		},
	} {
		s, own := newScene(), &group{}
		want := arrange(s, own, &group{})
		w, got := s.wait(own, 0), grant{}
		s.dispatch(s.now)
		if len(w.granted) > 0 {
			got = <-w.granted
		}
		if got != want {
			t.Errorf("%s: got %+v, want %+v", name, got, want)
		}
	}
}

func TestTurnsEndInOrderOfArrival(t *testing.T) {
	s, g := newScene(), &group{}
	s.idle(g, true, 0).claimed = true
	b := s.idle(g, true, 0)
	second, first := s.wait(g, 0), s.wait(g, turnWait/2)
	if again := s.dispatch(s.now); !again || b.claimed {
		t.Fatal("a busy client lost its backend at once")
	}
	s.now = s.now.Add(turnWait / 2)
	b.idleSince = s.now
	if again := s.dispatch(s.now); again || len(first.granted) != 1 || len(second.granted) != 0 || !s.dequeue(second) || len(s.queued) != 0 {
		t.Errorf("the first waiter has %d grants, and the second %d", len(first.granted), len(second.granted))
	}
}

func TestGroupsAreServedInOrderOfArrival(t *testing.T) {
	s, groups := newScene(), []*group{{}, {}, {}}
	s.reserve(&group{}, 2)
	waiters := make([]*waiter, 9)
	for _, i := range []int{4, 8, 0, 3, 7, 1, 6, 2, 5} {
		waiters[i] = s.wait(groups[i*i%5%3], time.Duration(len(waiters)-i)*time.Second)
	}
	for i, w := range waiters {
		s.places--
		s.dispatch(s.now)
		if len(w.granted) != 1 {
			t.Fatalf("waiter %d was passed over", i)
		}
	}
}

// BenchmarkDispatch is the allocator's work for one transaction, while each of many groups has a waiter.
func BenchmarkDispatch(b *testing.B) {
	for _, groups := range []int{200, 2000} {
		b.Run(fmt.Sprint("groups=", groups), func(b *testing.B) {
			s := newScene()
			for range 77 {
				s.idle(&group{}, true, time.Minute).claimed = true
			}
			for range groups {
				s.wait(&group{}, 0)
			}
			for b.Loop() {
				first := s.queued[0].queue[0]
				s.backends[0].claimed = false
				s.dispatch(s.now)
				<-first.granted
				s.enqueue(first)
				s.dispatch(s.now)
			}
		})
	}
}

// A proxy that has just started knows no limits yet, and all of its clients arrive at once.
func TestWaitingProbesFollowTheBudget(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := New(Options{})
		never := func() bool { return false }
		first, _ := p.acquireProbe(t.Context(), false, never)
		shares := make(chan int64, 10)
		for range cap(shares) {
			go func() {
				share, _ := p.acquireProbe(t.Context(), false, never)
				shares <- share
			}()
		}
		synctest.Wait()
		p.update(func() { p.budget.usable, p.budget.pools = 97, 1 })
		p.probing.Release(first)
		p.probing.Release(<-shares) // it was already first in line
		synctest.Wait()
		if len(shares) != 9 {
			t.Errorf("%d probes run at once", len(shares))
		}
	})
}
