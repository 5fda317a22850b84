package sqlite

import (
	"encoding/json"
	"errors"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/failover"
	"github.com/holdfast-db/holdfast/internal/sqlite/guard"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
)

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func TestAdmit(t *testing.T) {
	for name, c := range map[string]struct {
		change func(*evidence)
		want   verdict
	}{
		"restart":                     {func(*evidence) {}, admitted},
		"unreplicated commits":        {func(e *evidence) { e.wal.Frames++ }, admitted},
		"WAL reused":                  {func(e *evidence) { e.wal.Salt++ }, admitted},
		"power cut":                   {func(e *evidence) { e.wal.Frames-- }, truncated},
		"overwritten":                 {func(e *evidence) { e.overwritten = true }, overwritten},
		"older backup":                {func(e *evidence) { e.marker.Revision-- }, unproven},
		"recent backup":               {func(e *evidence) { e.wal.Salt, e.backup = 0, true }, undated},
		"vacuumed after a clean stop": {func(e *evidence) { e.wal.Salt, e.backup, e.beat.Complete = 0, true, true }, admitted},
		"copy with a shorter WAL":     {func(e *evidence) { e.node = "b"; e.wal.Frames-- }, unproven},
		"copy without the WAL":        {func(e *evidence) { e.node, e.wal.Salt = "b", 0 }, unproven},
		"moved after a clean stop":    {func(e *evidence) { e.node, e.wal.Salt, e.beat.Complete = "b", 0, true }, admitted},
		"old primary":                 {func(e *evidence) { e.marker.Epoch, e.marker.Revision = 1, 99 }, superseded},
		"old primary, forced":         {func(e *evidence) { e.marker.Epoch, e.force = 1, true }, admitted},
		"own interrupted promotion":   {func(e *evidence) { e.marker.Epoch, e.beat.State = 1, replica.Starting }, admitted},
		"other interrupted promotion": {func(e *evidence) { e.node, e.marker.Epoch, e.beat.State = "b", 1, replica.Starting }, superseded},
		"another database, forced":    {func(e *evidence) { e.marker.Database, e.force = "other", true }, otherDatabase},
		"empty file":                  {func(e *evidence) { e.marker = dbfile.Marker{} }, otherDatabase},
		"mistyped URL":                {func(e *evidence) { e.current = nil }, otherURL},
		"adoption":                    {func(e *evidence) { e.marker.Database, e.current.Number = "", 0 }, admitted},
		"adoption of another file":    {func(e *evidence) { e.marker.Database, e.current.Number, e.wal.Salt = "", 0, 9 }, unproven},
	} {
		wal := dbfile.WALPosition{Salt: 1, Frames: 10}
		e := evidence{
			marker: dbfile.Marker{Database: "db", Epoch: 2, Revision: 5}, wal: wal, uploaded: wal, node: "a",
			current: &replica.Epoch{Database: "db", Number: 2, Owner: replica.Owner{Node: "a"}}, beat: replica.Heartbeat{State: replica.Running, Revision: 5},
		}
		if c.change(&e); admit(e) != c.want {
			t.Errorf("%s: verdict %d, want %d", name, admit(e), c.want)
		}
	}
}

// The WAL is sampled once a second here, so an index into commits is also a time.
func TestLagIsNeverUnderstated(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var tracker lagTracker
		var commits []dbfile.WALPosition
		wal, uploaded := dbfile.WALPosition{Salt: 1}, 0
		at := func(i int) time.Time { return time.Unix(int64(i), 0) }
		for _, n := range rapid.SliceOfN(rapid.SampledFrom([]int{1, 2, 30, maxSamples}), 1, 8).Draw(t, "bursts") {
			if rapid.Bool().Draw(t, "reuse") {
				wal = dbfile.WALPosition{Salt: wal.Salt * 31}
			}
			for range n {
				wal.Frames++
				tracker.observe(wal, at(len(commits)))
				commits = append(commits, wal)
			}
			last := len(commits) - 1
			uploaded = rapid.IntRange(uploaded, last).Draw(t, "uploaded")
			tracker.confirm(commits[uploaded])
			got, want := tracker.lag(at(last+1)), time.Duration(last-uploaded)*time.Second
			exact := len(commits) < maxSamples || uploaded == last
			if got < want || exact && got != want || tracker.through.After(at(uploaded)) || len(tracker.pending) >= maxSamples {
				t.Fatalf("lag %s, want %s; through %s", got, want, tracker.through)
			}
		}
	})
}

// Each fault begins at start. The alarm must leave time for the heartbeat that carries it to `status`.
func TestAlarmsWithinTenSeconds(t *testing.T) {
	start := time.Unix(1000, 0)
	for name, c := range map[string]struct {
		fault func(*monitor)
		alarm string
	}{
		"reads fail":   {func(m *monitor) { m.confirmed = start }, replica.AlarmBucket},
		"writes fail":  {func(m *monitor) { m.announced = start }, replica.AlarmBucket},
		"silent stall": {func(m *monitor) { m.tracker.observe(dbfile.WALPosition{Salt: 1, Frames: 1}, start.Add(samplePeriod)) }, replica.AlarmLag},
		"file moved":   {func(m *monitor) { m.tracker.observe(dbfile.WALPosition{}, start.Add(samplePeriod)) }, replica.AlarmLag},
	} {
		for after, want := range map[time.Duration]bool{3 * time.Second: false, 10*time.Second - replica.HeartbeatInterval: true} {
			now := start.Add(after)
			n := &node{Settings: Settings{MaxLag: 250*time.Millisecond + LagMargin}, fileOwner: &fileOwner{database: &database{}}}
			m := newMonitor(&primary{keeper: &failover.Keeper{}, lease: newLease(guard.Clock), node: n, database: n.database}, &replica.Epoch{}, 1, nil)
			m.audited, m.tracker.through, m.confirmed, m.announced = true, start, now, now
			c.fault(m)
			if h := m.healthAt(now); h.has(c.alarm) != want || h.healthy() == want {
				t.Errorf("%s, after %s: %+v", name, after, h)
			}
		}
	}
}

func TestStateFormat(t *testing.T) {
	s, err := readState("testdata/v1.db")
	check(t, err)
	if s.Role != roleStandby || s.Position != (replica.Position{Epoch: 2, TXID: 37}) || s.Checksum != 1<<64-1 || !s.Updating || s.Source.CAFile != "/etc/ca.pem" {
		t.Errorf("%+v", s)
	}
	db := filepath.Join(t.TempDir(), "db")
	check(t, os.Mkdir(db+stateSuffix, 0o700))
	for _, text := range []string{"", "{}", `{"version":2,"node":"a","role":"primary"}`} {
		check(t, os.WriteFile(filepath.Join(db+stateSuffix, stateFile), []byte(text), 0o600))
		if _, err := readState(db); !errors.Is(err, ErrInvalid) {
			t.Errorf("%q: %v", text, err)
		}
	}
}

func TestToken(t *testing.T) {
	r, err := replica.Open(t.Context(), bucket.Options{URL: "file://" + t.TempDir()})
	check(t, err)
	dir, err := lockStateDir(filepath.Join(t.TempDir(), "db"))
	check(t, err)
	defer dir.close()
	n := &node{Settings: Settings{Token: "secret"}, fileOwner: &fileOwner{database: &database{replica: r, dir: dir}}}
	n.reportHealth(starting)
	get := func(route, token string) *httptest.ResponseRecorder {
		w, r := httptest.NewRecorder(), httptest.NewRequestWithContext(t.Context(), http.MethodGet, route, nil)
		r.Header.Set("Authorization", "Bearer "+token)
		n.monitoringRoutes().ServeHTTP(w, r)
		return w
	}
	if get("/metrics", "wrong").Code != 401 || get("/metrics", "secret").Code != 200 {
		t.Error("/metrics must require the token")
	}
	if w := get("/health", ""); w.Code != 503 || w.Body.Len() > 0 {
		t.Errorf("/health without the token: %d %s", w.Code, w.Body)
	}
}

// The shell dies at once on SIGTERM; its child must still get its grace, and no more.
func TestStopWaitsForTheWholeGroup(t *testing.T) {
	for handler, grace := range map[string]time.Duration{"sleep 0.1; touch done; exit": time.Minute, "": 50 * time.Millisecond} {
		cmd := exec.CommandContext(t.Context(), "/bin/sh", "-c", `(trap "$0" TERM; touch ready; for i in $(seq 600); do sleep 0.1; done) & wait`, handler)
		cmd.Dir = t.TempDir()
		p, err := startProcess(cmd, nil)
		check(t, err)
		for !exists(cmd.Dir+"/ready") && groupRunning(p.pid) {
			time.Sleep(5 * time.Millisecond)
		}
		p.stop(t.Context(), grace)
		if groupRunning(p.pid) || exists(cmd.Dir+"/done") != (handler != "") {
			t.Errorf("handler %q: the group was not stopped in order", handler)
		}
	}
}

func FuzzPromiseRequest(f *testing.F) {
	n := &node{Settings: Settings{Token: "secret", PeerAddress: "b:1"}, clock: guard.Clock}
	n.fileOwner = &fileOwner{database: &database{dir: &stateDir{owner: replica.Owner{Node: "b"}}}}
	n.observer = failover.NewObserver(nil, guard.Clock, n.identity(), failover.MinLease)
	want := map[string]int{}
	for _, c := range []struct {
		member, purpose, token string
		status                 int
	}{
		{"b@b:1", requestPurpose, "secret", http.StatusOK}, {"b@b:1", requestPurpose, "wrong", http.StatusUnauthorized},
		{"b@b:1", replyPurpose, "secret", http.StatusUnauthorized}, {"c@b:1", requestPurpose, "secret", http.StatusConflict},
	} {
		r := promiseRequest{Member: c.member, Epoch: 1, Nonce: "n"}
		r.MAC = r.sign(c.purpose, c.token)
		body, _ := json.Marshal(r)
		want[string(body)] = c.status
		f.Add(body)
	}
	f.Fuzz(func(t *testing.T, body []byte) {
		promise, status := n.answerPromise(body)
		if expected, known := want[string(body)]; known && status != expected || (status == http.StatusOK) != (promise != nil) {
			t.Errorf("status %d with the promise %x", status, promise)
		}
	})
}

func TestFailoverReadiness(t *testing.T) {
	for name, c := range map[string]struct {
		change       func(*replica.Heartbeat, *replica.Sighting)
		ready, alarm bool
	}{
		"caught up":       {func(*replica.Heartbeat, *replica.Sighting) {}, true, false},
		"silent":          {func(_ *replica.Heartbeat, s *replica.Sighting) { s.Fresh = false }, false, true},
		"stopped":         {func(_ *replica.Heartbeat, s *replica.Sighting) { s.Role = replica.RoleStopped }, false, true},
		"former primary":  {func(_ *replica.Heartbeat, s *replica.Sighting) { s.Role = rolePrimary }, false, true},
		"an older epoch":  {func(_ *replica.Heartbeat, s *replica.Sighting) { s.Epoch = 1 }, false, true},
		"full disk":       {func(_ *replica.Heartbeat, s *replica.Sighting) { s.Blocker = "no space" }, false, true},
		"follow":          {func(_ *replica.Heartbeat, s *replica.Sighting) { s.Automatic = false }, false, false},
		"without a lease": {func(b *replica.Heartbeat, _ *replica.Sighting) { b.FenceAfter, b.Automatic = 0, false }, false, false},
		"not on the roster": {func(b *replica.Heartbeat, _ *replica.Sighting) {
			b.Promises = &replica.Promises{Lease: 5, Roster: []string{"other"}}
		}, false, true},
	} {
		beat := replica.Heartbeat{State: replica.Running, FenceAfter: 5, Automatic: true}
		s := replica.Sighting{Report: replica.Report{Role: roleStandby, Automatic: true, Position: replica.Position{Epoch: 2}}, Fresh: true}
		c.change(&beat, &s)
		if r := replica.Assess(&replica.Epoch{Number: 2}, beat, []replica.Sighting{s}); r.Ready != c.ready || r.Alarm != c.alarm {
			t.Errorf("%s: %+v", name, r)
		}
	}
}
