package history

import (
	"context"
	"io"
	"net"
	"time"

	"github.com/holdfast-db/holdfast/internal/lab/driver"
	pgdriver "github.com/holdfast-db/holdfast/internal/lab/driver/pg"
	labhistory "github.com/holdfast-db/holdfast/internal/lab/history"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// route is a way for a client to reach the primary.
type route string

const (
	pooled   route = "pooled"
	unpooled route = "unpooled"
	direct   route = "direct" // one writer for each member, so that a second primary would be written to
)

const (
	writeInterval = 80 * time.Millisecond
	retryInterval = 300 * time.Millisecond
)

// writer is a client that inserts rows with the lab's driver, which classifies each outcome.
type writer struct {
	h       *history
	route   route
	member  *member // for a direct writer
	dialer  driver.Dialer
	timeout time.Duration
}

func (h *history) newWriter(r route, m *member) *writer {
	w := &writer{h: h, route: r, member: m, timeout: 45 * time.Second} // longer than a proxy holds a client
	to := h.pooledLogin(appDatabase)
	switch r {
	case unpooled:
		to = h.unpooledLogin(appRole, appDatabase)
	case direct:
		to, w.timeout = m.login(appRole, appDatabase), 5*time.Second
	}
	var err error
	w.dialer, err = pgdriver.ApplicationEngine().New(&driver.Config{Targets: []string{h.relay(to.address)}, User: to.role, Password: password,
		Database: to.database, Table: "public." + ledgerTable, Options: map[string]string{"sslmode": "disable"}})
	must(err)
	return w
}

// relay returns a loopback address that leads to an address of the site, where the driver cannot dial.
func (h *history) relay(to string) string {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	must(err)
	context.AfterFunc(h.ctx, func() { _ = l.Close() })
	go func() {
		for near, err := l.Accept(); err == nil; near, err = l.Accept() {
			go h.forward(near, to)
		}
	}()
	return l.Addr().String()
}

func (h *history) forward(near net.Conn, to string) {
	defer func() { _ = near.Close() }()
	ctx, cancel := context.WithTimeout(h.ctx, 2*time.Second)
	defer cancel()
	far, err := h.client.Dial(ctx, "tcp", to)
	if err != nil {
		return
	}
	go func() { _, _ = io.Copy(far, near); _ = far.Close() }()
	_, _ = io.Copy(near, far)
}

func (h *history) startWriter(r route, m *member) {
	w := h.newWriter(r, m)
	h.writers.Go(func() {
		for (m == nil || m.isMember()) && h.writing.Err() == nil {
			w.session()
			wait.Sleep(h.writing, retryInterval)
		}
	})
}

func (w *writer) dial() (driver.Client, error) {
	ctx, cancel := context.WithTimeout(w.h.writing, w.timeout)
	defer cancel()
	return w.dialer.Dial(ctx, "")
}

// session writes until the connection fails. It keeps a session on a standby, which is cheaper than logins.
func (w *writer) session() {
	began := time.Now()
	c, err := w.dial()
	if err != nil {
		w.complain(began, "connect: "+err.Error())
		return
	}
	defer c.Close()
	defer context.AfterFunc(w.h.writing, c.Close)()
	for pause := time.Duration(0); wait.Sleep(w.h.writing, pause); {
		began = time.Now()
		result := w.write(c)
		pause = writeInterval
		if result.Outcome == labhistory.Acked {
			continue
		}
		w.complain(began, "write: "+result.Code)
		pause = retryInterval
		if result.Outcome != labhistory.Refused || w.route != direct {
			return
		}
	}
}

func (w *writer) write(c driver.Client) driver.Result {
	defer time.AfterFunc(w.timeout, c.Close).Stop()
	id := w.h.ledger.intend()
	result := c.Write(&driver.Row{ID: id, Payload: []byte(w.route)}, w.timeout)
	w.h.ledger.settle(id, w.route, result.Outcome)
	return result
}

func (w *writer) complain(began time.Time, text string) {
	if w.route == pooled && w.h.writing.Err() == nil {
		w.h.calendar.addPooledError(period{began, time.Now()}, text)
	}
}

// awaitWrites waits until each route has acknowledged a new write.
func (h *history) awaitWrites() {
	since, routes := time.Now(), []route{direct}
	if h.proxy != nil {
		routes = append(routes, pooled, unpooled)
	}
	for _, r := range routes {
		h.await(recovery, "a write by the "+string(r)+" client", func() error { return h.ledger.ackedSince(since, r) })
	}
}
