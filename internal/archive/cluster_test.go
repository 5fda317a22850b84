package archive_test

import (
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/holdfast-db/holdfast/internal/archive/basebackup"
	"github.com/holdfast-db/holdfast/internal/archive/ship"
	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/pgtest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// An agent's configuration rejects clients and blocks commits unless the agent
// runs, and its probes write all the time.
func TestArchiveOfAnAgentsServer(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s := newSite(t)
	c := clustertest.Start(t, clustertest.Options{})
	n := c.Primary()
	conn, err := pgconn.Connect(t.Context(), n.SuperuserDSN("postgres"))
	check(t, err)
	p := (&server{site: s, Server: &pgtest.Server{Data: n.DataDir()}, conn: conn}).startShipping(ship.Config{})
	standby, err := pgx.ParseConfig(c.Standbys()[0].SuperuserDSN("postgres"))
	check(t, err)
	_, err = basebackup.Create(t.Context(), s.store, basebackup.Options{Server: basebackup.Server{Login: standby}, SwitchWAL: p.SwitchWAL, WALTimeout: 30 * time.Second})
	check(t, err)
	p.sql("CREATE TABLE public.ledger (id serial, entry text)")
	p.write("a")
	check(t, p.shipper.Flush(t.Context(), p.lsn()))
	eventually(t, "probes go by without an upload", func() bool { st := p.shipper.Status(); return st.Durable > st.Stored+500 })

	r := s.restored()
	r.write("b")
	equal(t, "ledger", r.ledger(), "ab")
	equal(t, "files of the agent", r.sql("SELECT string_agg(f, ' ') FROM pg_ls_dir('.') f WHERE f LIKE '%holdfast%'"), "")
	equal(t, "settings from outside", r.sql("SELECT count(*) FROM pg_file_settings WHERE sourcefile NOT LIKE '"+r.Data+"/%'"), "0")
	s.verify(0, "passed")
}
