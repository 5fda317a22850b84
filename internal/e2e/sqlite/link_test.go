package sqlite

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/link"
	"github.com/holdfast-db/holdfast/internal/testutil/s3test"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// answerTo returns all that the other end sends after a message.
func (s *site) answerTo(conn net.Conn, message string) string {
	s.Helper()
	defer func() { _ = conn.Close() }()
	s.check(conn.SetDeadline(time.Now().Add(patience)))
	_, _ = io.WriteString(conn, message) // it may hang up first
	answer, _ := io.ReadAll(conn)
	return string(answer)
}

// A program without access to the bucket connects to the link's own listener, and to one that is shared with --listen.
func TestStrangerOnTheLink(t *testing.T) {
	testenv.SkipUnlessLong(t)
	for _, port := range []string{"own port", "shared port"} {
		t.Run(port, func(t *testing.T) {
			f := onS3(t, s3test.Start).fleet("app.db")
			a := f.add()
			if port == "own port" {
				a.wire = nil
			}
			f.launch(a).healthy()
			f.launch(f.add())
			f.ready()
			primary := f.heartbeat().Link
			ctx, cancel := context.WithTimeout(t.Context(), patience)
			defer cancel()

			for message, want := range map[string]string{
				"GET " + link.Route + " HTTP/1.0\r\n\r\n": "426 Upgrade Required",
				strings.Repeat("\x00\xff", 4096) + "\r\n": "400 Bad Request",
			} {
				conn, err := new(net.Dialer).DialContext(ctx, "tcp", primary.Addresses[0])
				f.check(err)
				if got := f.answerTo(conn, message); !strings.Contains(got, want) {
					t.Errorf("the answer is %q, want %q", got, want)
				}
			}
			stranger, err := link.NewIdentity()
			f.check(err)
			for _, node := range []string{"stranger", "../latest", primary.Standby.Node} {
				conn, err := stranger.Dial(ctx, primary)
				f.check(err)
				got := f.answerTo(conn, fmt.Sprintf(`{"version":1,"node":%q,"rank":3,"log":%q,"resume":true}`+"\n", node, primary.Standby.Log))
				var welcome struct{ Refused, Log string }
				if err := json.Unmarshal([]byte(got), &welcome); err != nil || welcome.Refused == "" || welcome.Log != "" {
					t.Errorf("as %s, the stranger got %q", node, got)
				}
			}
			f.commit()
			f.ready()
			if f.heartbeat().Link.Standby != primary.Standby || strings.Contains(a.output(), givesUpLog) {
				t.Error("the standby was disturbed")
			}
			a.undisturbed()
		})
	}
}

func TestBlockedLinkIsNotReady(t *testing.T) {
	testenv.SkipUnlessLong(t)
	f := onS3(t, s3test.Start).fleet("app.db").loaded("NORMAL")
	a := f.add()
	a.wire.cut()
	f.launch(a).healthy()
	f.launch(f.add()).answers("/health", http.StatusOK, "--peer-address")
	f.replicated()
	observer := f.host()
	observer.awaitStatus("cannot connect to the primary")
	observer.run(3, "Failover: not ready", "status", f.url)
	a.wire.repair()
	f.ready()
	a.undisturbed()
	f.dieInSilence(a)
	f.losesNothing(a)
}

// The standby resumes its log on each new connection, even while the bucket is away.
func TestDroppedConnectionsLoseNothing(t *testing.T) {
	testenv.SkipUnlessLong(t)
	f := onS3(t, s3test.Start).fleet(fourFiles[:2]...).loaded("NORMAL")
	a := f.start(2)[0]
	a.silenceBucket()
	for range 10 {
		a.wire.dropConnections()
		f.commitsMore(20)
	}
	a.reconnect()
	f.ready()
	f.dieInSilence(a)
	f.losesNothing(a)
}
