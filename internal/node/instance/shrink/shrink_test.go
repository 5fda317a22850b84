package shrink_test

import (
	"errors"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/node/instance/instancetest"
	"github.com/holdfast-db/holdfast/internal/node/instance/postmaster"
	"github.com/holdfast-db/holdfast/internal/node/instance/shrink"
)

func TestShrinkChangesNoValue(t *testing.T) {
	t.Parallel()
	p := instancetest.NewPeers(t, "a", "b")
	p.Begin("a", "b")
	run := func(name string) ([]shrink.Result, error) {
		cfg := p.All["a"].Cfg
		return shrink.Table(t.Context(), postmaster.SocketPath(cfg.RunDir, cfg.Port), "postgres", name, func(string) {})
	}
	const noise = "(SELECT string_agg(md5(n || ' ' || i), '') FROM generate_series(1, 300) i)"
	for name, create := range map[string]string{
		`"Small Rows"`: `CREATE TABLE public."Small Rows" (id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY, gone int, "V" text, twice int GENERATED ALWAYS AS (id * 2) STORED);
			ALTER TABLE public."Small Rows" DROP gone; INSERT INTO public."Small Rows" ("V") SELECT md5(n::text) FROM generate_series(1, 60000) n;
			CREATE TABLE public.child (id int REFERENCES public."Small Rows" ON UPDATE SET NULL ON DELETE CASCADE); INSERT INTO public.child VALUES (60000);
			CREATE FUNCTION public.fail() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RAISE division_by_zero; END';
			CREATE TRIGGER fail BEFORE UPDATE ON public."Small Rows" FOR EACH ROW EXECUTE FUNCTION public.fail()`,
		"large": `CREATE TABLE public.large (id int PRIMARY KEY, body text, list text[], doc jsonb);
			INSERT INTO public.large SELECT n, x, CASE WHEN n % 8 = 0 THEN ('[5:5]={' || x || '}')::text[] END, '{"a": 1.50}' FROM generate_series(1, 1000) n, LATERAL ` + noise + ` noise (x)`,
		"parts": `CREATE TABLE public.parts (id int, v text) PARTITION BY HASH (id);
			CREATE TABLE public.p0 PARTITION OF public.parts FOR VALUES WITH (MODULUS 2, REMAINDER 0); CREATE TABLE public.p1 PARTITION OF public.parts FOR VALUES WITH (MODULUS 2, REMAINDER 1);
			INSERT INTO public.parts SELECT n, repeat('x', n % 500) FROM generate_series(1, 20000) n`,
	} {
		p.Exec("a", create)
		p.Exec("a", "DELETE FROM public."+name+" WHERE id % 4 <> 0")
		digest := "SELECT count(*) || md5(string_agg(x::text, '' ORDER BY id)) FROM public." + name + " x"
		before := p.Query("a", digest)
		results, err := run(name)
		if err != nil || len(results) == 0 {
			t.Fatalf("%s: %v", name, err)
		}
		for _, r := range results {
			if r.After > r.Before*6/10 {
				t.Errorf("%s went from %d to %d bytes", r.Table, r.Before, r.After)
			}
		}
		if _, err := run(name); err != nil || p.Query("a", digest) != before {
			t.Errorf("%s has changed, or a second run failed: %v", name, err)
		}
	}
	if id := p.Query("a", "SELECT id::text FROM public.child"); id != "60000" {
		t.Errorf("the reference is %s", id)
	}

	p.Exec("a", `ALTER TABLE public."Small Rows" ENABLE ALWAYS TRIGGER fail`)
	for name, why := range map[string]string{`"Small Rows"`: "ENABLE ALWAYS", "missing": "no such table", "a; DROP TABLE large": "a; DROP TABLE"} {
		if _, err := run(name); !errors.Is(err, shrink.ErrUnsuitable) || !strings.Contains(err.Error(), why) {
			t.Errorf("%s: %v", name, err)
		}
	}
}
