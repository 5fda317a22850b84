package pool

import (
	"maps"
	"slices"
	"testing"
)

func TestDefinitionsThatLeaveState(t *testing.T) {
	for body, want := range map[string]bool{
		"BEGIN NEW.updated_at = now(); RETURN NEW; END":                        false,
		"BEGIN UPDATE t SET a = 1; update only s.t as x\n set b = 2; END":      false,
		"INSERT INTO t VALUES (1) ON CONFLICT (a) DO UPDATE SET created = 1":   false,
		"BEGIN SET LOCAL app.x = 1; PERFORM set_config('a.b', 'c', true); END": false,
		"SELECT pg_advisory_xact_lock(1)":                                      false,
		"BEGIN UPDATE t SET a = 1; SET app.x = 1; END":                         true,
		"BEGIN -- update tenant\n SET app.x = 1; END":                          true,
		"FOR r IN SELECT 1 FOR UPDATE LOOP SET app.x = 1; END LOOP":            true,
		"BEGIN EXECUTE $1; END":                                                true,
		"BEGIN LISTEN news; END":                                               true,
		"BEGIN CREATE TEMP TABLE t (); END":                                    true,
		"SELECT pg_try_advisory_lock(1)":                                       true,
	} {
		if got, _ := (definition{body: body}).judge(); got != want {
			t.Errorf("%s: %v", body, got)
		}
	}
}

func TestCatalogFollowsUses(t *testing.T) {
	definitions := []definition{
		{name: "view", body: "Log_In"},
		{name: "Log_In", body: "SELECT public.set_tenant(1), current_setting('app.user')"},
		{name: "set_tenant", body: `SELECT set_config('App.tenant', $1, false) FROM public.tenants; SET "app"."plan" = 1`},
		{name: "put", arguments: "key text", body: "SELECT set_config(key, '', false)"},
		{name: "put_prefixed", arguments: "key text", body: "SELECT set_config('app.' || key, '', false)"},
		{name: "loop", body: "SELECT loop(), put_prefixed('a')"},
		{name: "harmless", body: "SELECT 'not.listed'"},
		{body: "harmless"},
	}
	c := newCatalog(definitions)
	want := map[string]bool{"view": false, "log_in": false, "set_tenant": false, "put": false, "put_prefixed": true, "loop": true}
	if !maps.Equal(c.stateful, want) || c.anywhere || !slices.Equal(c.names, []string{"app.plan", "app.tenant", "app.user"}) {
		t.Errorf("%+v", c)
	}
	if !newCatalog(append(definitions, definition{body: "view"})).anywhere {
		t.Error("a policy that uses the view can run in any statement")
	}
}

func TestBaseline(t *testing.T) {
	own := &profile{options: "a", startup: settings{"work_mem": "7"}, fixed: []string{"timezone"}, initial: settings{"timezone": "UTC", "datestyle": "ISO", "search_path": "a"}}
	newer := &profile{fixed: []string{"search_path"}, initial: settings{"timezone": "Asia/Tokyo", "datestyle": "German", "search_path": "b"}}
	if got := own.baseline(newer); !maps.Equal(got, settings{"work_mem": "7", "timezone": "UTC", "search_path": "a"}) {
		t.Errorf("%v", got)
	}
	if twin := *own; own.baseline(&twin) != nil {
		t.Error("an equal login needs settings")
	}
}

// tenantSchemas returns the same two functions for each of n schemas.
func tenantSchemas(n int) []definition {
	return slices.Repeat([]definition{{name: "set_tenant", body: "SET app.tenant = 1"}, {name: "log_in", body: "SELECT set_tenant()"}}, n)
}

func TestCatalogGrowsWithItsDefinitions(t *testing.T) {
	few, many := tenantSchemas(100), tenantSchemas(1000)
	if ratio := testing.AllocsPerRun(1, func() { newCatalog(many) }) / testing.AllocsPerRun(1, func() { newCatalog(few) }); ratio > 12 {
		t.Errorf("ten times the schemas took %.0f times the allocations", ratio)
	}
}

func TestStoredExpressionsKeepUnchangedBuckets(t *testing.T) {
	known := storedExpressions{"1:10": {{body: "a"}}, "2:20": {{body: "b"}}, "3:30": {{body: "dropped"}}}
	got := known.updated([][]string{{"2:21", "63"}, {"1:10", ""}, {"2:21", ""}, {"4:40", ""}})
	if want := (storedExpressions{"1:10": {{body: "a"}}, "2:21": {{body: "c"}}, "4:40": {}}); !maps.EqualFunc(got, want, slices.Equal) {
		t.Errorf("%v", got)
	}
}
