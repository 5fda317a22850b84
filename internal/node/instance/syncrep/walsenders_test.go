package syncrep_test

import (
	"errors"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/holdfast-db/holdfast/internal/node/instance/instancetest"
	"github.com/holdfast-db/holdfast/internal/node/instance/peer"
	"github.com/holdfast-db/holdfast/internal/node/instance/session"
	"github.com/holdfast-db/holdfast/internal/node/instance/syncrep"
)

// WAL that was sent to a standby counts only once the standby reports it.
func TestSilentStreamAcknowledgesNothing(t *testing.T) {
	t.Parallel()
	p := instancetest.NewPeers(t, "a")
	p.Begin("a")
	a := p.All["a"]
	cred, err := a.Certs.IssueClient("a")
	if err != nil {
		t.Fatal(err)
	}
	stream, err := a.Peers.Dial(t.Context(), peer.Endpoint{Host: a.Cfg.Address, Port: a.Cfg.Port}, cred, true)
	if err != nil {
		t.Fatal(err)
	}
	defer session.Close(stream)
	f := stream.PgConn().Frontend()
	f.Send(&pgproto3.Query{String: "START_REPLICATION PHYSICAL " + p.Query("a", "SELECT pg_current_wal_flush_lsn()::text")})
	if err := f.Flush(); err != nil {
		t.Fatal(err)
	}
	var sender syncrep.Walsender
	p.Until(func() error {
		return a.Sessions.WithNew(t.Context(), func(c *pgx.Conn) (err error) {
			rows, _ := c.Query(t.Context(), syncrep.SendersSQL)
			sender, err = pgx.CollectOneRow(rows, syncrep.ScanSender)
			if streaming, _, _ := sender.Positions(); err == nil && !streaming {
				err = errors.New("not streaming yet")
			}
			return err
		})
	})
	if _, written, flushed := sender.Positions(); flushed != 0 || written != 0 {
		t.Errorf("a stream that never replied has flushed %d and written %d", flushed, written)
	}
}
