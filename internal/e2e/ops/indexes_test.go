package ops

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/measure/indexes"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

func indexReport(n *clustertest.Node, args ...string) (r indexes.Report, err error) {
	result := n.Run(append([]string{"indexes", "--json"}, args...)...)
	if result.Code != 0 {
		return r, fmt.Errorf("%s", result)
	}
	err = json.Unmarshal([]byte(result.Stdout), &r)
	return r, err
}

// awaitFindings waits until every member answers, and the findings are these.
func awaitFindings(c *clustertest.Cluster, n *clustertest.Node, want ...string) (r indexes.Report) {
	c.Eventually(fmt.Sprintf("the findings %q", want), func() (err error) {
		if r, err = indexReport(n); err != nil {
			return err
		}
		var got []string
		for _, f := range r.Findings {
			got = append(got, string(f.Kind)+" "+f.Subject())
		}
		if !slices.Equal(got, want) || len(r.Unchecked) > 0 {
			return fmt.Errorf("%q, %q", got, r.Unchecked)
		}
		return nil
	})
	return r
}

// TestIndexesOfACluster has one index that only a standby has used, and one that only its statements lack.
func TestIndexesOfACluster(t *testing.T) {
	testenv.SkipUnlessLong(t)
	t.Parallel()
	c := clustertest.Start(t, clustertest.Options{})
	old, reader, next := c.Primary(), c.Standbys()[0], c.Standbys()[1]
	old.Exec("app", "CREATE TABLE t AS SELECT i a, i b, i c, i % 2 d, md5(i::text) e FROM generate_series(1, 200000) i",
		"CREATE INDEX used ON t (a)", "CREATE INDEX idle ON t (b)", "ANALYZE t")
	c.Eventually("scans on the standby", func() error {
		_, err := reader.Query("app", append([]string{"SELECT 'idle'::regclass::text FROM t WHERE a = 5"}, slices.Repeat([]string{"SELECT e FROM t WHERE e = 'hunter2'"}, 60)...)...)
		return err
	})
	awaitFindings(c, next, "missing public.t (e)", "unused public.idle")
	if text := next.MustRun("indexes"); strings.Contains(text, "hunter2") || strings.Contains(text, "DROP") || !strings.Contains(text, "CREATE INDEX CONCURRENTLY ON public.t USING hash (e);") {
		t.Errorf("indexes prints:\n%s", text)
	}

	before := time.Now().Add(-time.Second)
	reader.Kill()
	if r, err := indexReport(old); err != nil || len(r.Findings) > 0 || !strings.Contains(strings.Join(r.Unchecked, ""), "without the counters of "+reader.Name) {
		t.Errorf("without a member: %+v, %v", r, err)
	}
	reader.Start()
	c.AwaitHealthy()
	if r := awaitFindings(c, old, "unused public.idle"); r.Findings[0].UnusedSince.Before(before) {
		t.Errorf("the period includes a crash: %+v", r.Findings[0])
	}
	old.MustRun("switchover", next.Name)
	c.AwaitHealthy()
	former := reader.Incarnation()
	next.MustRun("reinit", reader.Name, "--yes")
	reader.AwaitRebuild(former)
	awaitFindings(c, old, "unused public.idle")

	if _, err := next.Query("app", "CREATE UNIQUE INDEX CONCURRENTLY failed ON t (d)"); err == nil {
		t.Fatal("the table has no duplicates")
	}
	c.Await("the invalid index", func(s api.Status) bool { return slices.Equal(s.InvalidIndexes, []string{"app.public.failed"}) })
	for _, text := range []string{old.MustRun("status"), old.Run("check", "cluster").Stdout} {
		if !strings.Contains(text, "app.public.failed") || !strings.Contains(text, "holdfast indexes") {
			t.Errorf("the invalid index is not in:\n%s", text)
		}
	}
	awaitFindings(c, reader, "invalid public.failed", "unused public.idle")

	out, err := exec.CommandContext(t.Context(), c.Binary, "indexes", next.AppDSN()).CombinedOutput()
	if err != nil || !strings.Contains(string(out), "REINDEX INDEX CONCURRENTLY public.failed;") || strings.Contains(string(out), "DROP") {
		t.Errorf("as a server that is no member: %v\n%s", err, out)
	}
}

const djangoRows = `INSERT INTO auth_user (password, is_superuser, username, first_name, last_name, email, is_staff, is_active, date_joined, last_login)
 SELECT repeat(md5(i::text), 3), false, 'user' || i, 'First' || i % 900, 'Last' || i % 9000, 'User' || i || '@example.com', i % 5000 = 0, i % 10 > 0,
  now() - i * interval '9 minutes', now() - i * 7919 % 150000 * interval '1 minute' FROM generate_series(1, 150000) i;
INSERT INTO django_admin_log (action_time, object_id, object_repr, action_flag, change_message, content_type_id, user_id)
 SELECT now() - i * interval '1 minute', i % 50000, 'user' || i, 1 + i % 3, '[{"changed": {"fields": ["Email address"]}}]',
  (SELECT id FROM django_content_type WHERE model = 'user'), 5000 * (1 + i % 30) FROM generate_series(1, 200000) i;
INSERT INTO django_session SELECT md5(i::text), repeat(md5(i::text), 6), now() + i * interval '1 minute' FROM generate_series(1, 50000) i`

// djangoRequests prints the shortest time of each, as JSON. The queries are those of Django's own forms and admin site.
const djangoRequests = `import json, time
from django.contrib.admin.models import LogEntry
from django.contrib.auth.forms import PasswordResetForm
from django.contrib.auth.models import User
from django.contrib.contenttypes.models import ContentType
from django.contrib.sessions.models import Session
from django.db.models import Q
kind = ContentType.objects.get_for_model(User)
requests = {
    "auth_user (upper(email))": lambda i: list(PasswordResetForm().get_users("user%d@example.com" % (i + 1))),
    "auth_user (email)": lambda i: User.objects.get(email="User%d@example.com" % (i + 1)),
    "auth_user (date_joined)": lambda i: list(User.objects.order_by("-date_joined")[:5]),
    "django_admin_log (object_id)": lambda i: list(LogEntry.objects.filter(object_id=str(i), content_type=kind).select_related().order_by("action_time")),
    "login": lambda i: User.objects.get_by_natural_key("user%d" % (i + 1)),
    "search": lambda i: list(User.objects.filter(Q(username__icontains="r%d77" % i) | Q(email__icontains="r%d77" % i)).order_by("username")[:100]),
    "count": lambda i: User.objects.filter(is_active=True).count(),
    "filter": lambda i: LogEntry.objects.filter(action_flag=2).count(),
    "sessions": lambda i: Session.objects.filter(session_data__contains="x%d" % i).exists(),
}
def shortest(request):
    times = []
    while len(times) < 6 or len(times) < 100 and sum(times) < 0.8:
        began = time.perf_counter()
        request(len(times))
        times.append(time.perf_counter() - began)
    return min(times)
json.dump({name: shortest(request) for name, request in requests.items()}, open("times.json", "w"))
`

// TestIndexesSpeedUpDjango follows all advice, and requires a fivefold gain of each request, with Django's own time.
func TestIndexesSpeedUpDjango(t *testing.T) {
	testenv.SkipUnlessLong(t)
	if exec.Command("/usr/bin/python3", "-c", "import django, psycopg2").Run() != nil {
		testenv.SkipMissing(t, "python3-django", "run `make deps-long`")
	}
	p, n := newProject(t, map[string]string{
		"settings.py": `SECRET_KEY = "test-only"
USE_TZ = True
INSTALLED_APPS = ["django.contrib." + app for app in ("admin", "auth", "contenttypes", "sessions")]
DATABASES = {"default": {"ENGINE": "django.db.backends.postgresql", "NAME": "shop"}}
SILENCED_SYSTEM_CHECKS = ["admin.E403", "admin.E406", "admin.E408", "admin.E409", "admin.E410"]`,
		"requests_.py": djangoRequests,
	})
	measure := func() (seconds map[string]float64) {
		p.run(`/usr/bin/python3 -m django shell --settings settings -c "import requests_"`, "")
		text, err := os.ReadFile(filepath.Join(p.dir, "times.json"))
		if err != nil || json.Unmarshal(text, &seconds) != nil {
			t.Fatalf("%v: %s", err, text)
		}
		return seconds
	}
	p.run("/usr/bin/python3 -m django migrate --settings settings", "sessions.0001_initial... OK")
	n.Exec("shop", djangoRows, "VACUUM ANALYZE")
	before := measure()
	t.Log(n.MustRun("indexes"))
	r, err := indexReport(n)
	if err != nil {
		t.Fatal(err)
	}
	missing := slices.DeleteFunc(r.Findings, func(f indexes.Finding) bool { return f.Kind != indexes.Missing })
	for _, f := range missing {
		n.Exec("shop", f.SQL...)
	}
	after := measure()
	for _, f := range missing {
		request := strings.TrimPrefix(f.Subject(), "public.")
		t.Logf("%s: from %.1f ms to %.1f ms", request, 1000*before[request], 1000*after[request])
		if after[request] == 0 || before[request] < 5*after[request] {
			t.Errorf("%s is not five times as fast", request)
		}
	}
	if len(missing) != 4 {
		t.Errorf("%d indexes were advised, want 4", len(missing))
	}
}
