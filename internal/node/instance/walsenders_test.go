package instance

import (
	"errors"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgproto3"
)

// WAL that was sent to a standby counts only once the standby reports it.
func TestSilentStreamAcknowledgesNothing(t *testing.T) {
	t.Parallel()
	p := newPeers(t, "a")
	p.begin("a")
	a := p.all["a"]
	cred, err := a.certs.issueClient("a")
	if err != nil {
		t.Fatal(err)
	}
	stream, err := a.peers.dial(t.Context(), Endpoint{a.cfg.Address, a.cfg.Port}, cred, true)
	if err != nil {
		t.Fatal(err)
	}
	defer closeConn(stream)
	f := stream.PgConn().Frontend()
	f.Send(&pgproto3.Query{String: "START_REPLICATION PHYSICAL " + p.query("a", "SELECT pg_current_wal_flush_lsn()::text")})
	if err := f.Flush(); err != nil {
		t.Fatal(err)
	}
	var sender walsender
	p.until(func() error {
		return a.sessions.withNew(t.Context(), func(c *pgx.Conn) (err error) {
			rows, _ := c.Query(t.Context(), sendersSQL)
			if sender, err = pgx.CollectOneRow(rows, scanSender); err == nil && !sender.streaming {
				err = errors.New("not streaming yet")
			}
			return err
		})
	})
	if sender.flush != 0 || sender.written != 0 {
		t.Errorf("a stream that never replied has flushed %d and written %d", sender.flush, sender.written)
	}
}
