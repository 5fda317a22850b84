package node

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"sync"
	"syscall"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/backup"
)

// AdminSocket is where an agent with this runtime directory is asked by people on
// its host: HTTP over a unix socket that only the agent's user may open.
func AdminSocket(run string) string { return filepath.Join(run, "admin.sock") }

// pathAccepted is answered with 200 once the agent has read the register.
const pathAccepted = "/accepted"

// Reply is an agent's answer to a person's command.
type Reply struct {
	OK           bool                  `json:"ok"`
	Unknown      bool                  `json:"unknown,omitempty"` // not OK, and yet it may have been carried out
	Text         string                `json:"text"`
	Announcement *cluster.Announcement `json:"announcement,omitempty"`
}

// answerWithin bounds how long a person waits for the core.
const answerWithin = 30 * time.Second

// checkpointWithin bounds the checkpoint before a switchover: without it the
// switchover only takes longer.
const checkpointWithin = 15 * time.Second

// attendWithin is how long a switchover waits for standbys to hear of it.
const attendWithin = 100 * time.Millisecond

// listenAdmin opens the admin socket.
func (a *agent) listenAdmin() (func(), error) {
	if err := os.MkdirAll(a.c.Run, 0o755); err != nil {
		return nil, fmt.Errorf("create the runtime directory: %w", err)
	}
	path := AdminSocket(a.c.Run)
	d := net.Dialer{Timeout: time.Second}
	if c, err := d.DialContext(a.ctx, "unix", path); err == nil {
		_ = c.Close()
		return nil, fmt.Errorf("%w: another agent is using the runtime directory %s", ErrRefused, a.c.Run)
	}
	_ = os.Remove(path)
	// Its mode is that of the socket before it has a name: a name in Postgres's user's
	// directory may be another file's by the time that its mode is changed.
	lc := net.ListenConfig{Control: func(_, _ string, c syscall.RawConn) error {
		var err error
		return errors.Join(c.Control(func(fd uintptr) { err = syscall.Fchmod(int(fd), 0o600) }), err)
	}}
	l, err := lc.Listen(a.ctx, "unix", path)
	if err != nil {
		return nil, fmt.Errorf("listen on the admin socket: %w", err)
	}
	mux := http.NewServeMux()
	mux.HandleFunc("GET /status", func(w http.ResponseWriter, r *http.Request) { reply(w, a.status(r.Context()), nil) })
	mux.HandleFunc("GET "+pathAccepted, func(w http.ResponseWriter, _ *http.Request) {
		a.mu.Lock()
		defer a.mu.Unlock()
		if !a.view.Known {
			w.WriteHeader(http.StatusServiceUnavailable)
		}
	})
	mux.HandleFunc("POST /reload", func(w http.ResponseWriter, r *http.Request) {
		ctx, cancel := context.WithTimeout(r.Context(), answerWithin)
		defer cancel()
		out, err := a.reload(ctx)
		reply(w, out, err)
	})
	mux.HandleFunc("POST "+backup.Path, a.serveBackupAdmin)
	mux.HandleFunc("POST "+PathCluster, a.serveCluster)
	mux.HandleFunc("POST "+PathSettings, fromAdmin(a.serveSettings))
	mux.HandleFunc("POST "+PathMember, fromAdmin(a.onMember))
	mux.HandleFunc("POST /command", func(w http.ResponseWriter, r *http.Request) {
		var c cluster.Command
		b, err := io.ReadAll(io.LimitReader(r.Body, maxBody))
		if err == nil {
			err = json.Unmarshal(b, &c)
		}
		var out any
		if err == nil {
			out, err = a.command(r.Context(), c)
		}
		reply(w, out, err)
	})
	s := &http.Server{Handler: mux, ReadHeaderTimeout: firstByteWithin}
	a.work.Go(func() { _ = s.Serve(l) })
	return func() { _ = s.Close() }, nil
}

func reply(w http.ResponseWriter, out any, err error) {
	if err != nil {
		code := http.StatusServiceUnavailable
		if errors.Is(err, errConfig) {
			code = http.StatusUnprocessableEntity
		}
		http.Error(w, err.Error(), code)
		return
	}
	w.Header().Set("Content-Type", "application/json")
	_ = json.NewEncoder(w).Encode(out)
}

// command takes a person's request to whoever can carry it out, and waits for the
// answer.
func (a *agent) command(ctx context.Context, c cluster.Command) (Reply, error) {
	if !c.Forwarded {
		if to := a.whoCan(ctx, c); to != "" && to != a.self {
			c.Forwarded = true
			var r Reply
			err := a.ask.post(ctx, to, pathCommand, c, &r)
			if _, unheard := errors.AsType[*url.Error](err); unheard {
				err = fmt.Errorf("this command must run on %s, which is unreachable (%s)", to, shortError(err))
			}
			return r, err
		}
	}
	got := make(chan cluster.Answer, 1)
	a.mu.Lock()
	a.orders++
	c.ID = a.life<<20 | a.orders&(1<<20-1)
	a.answers[c.ID] = got
	a.mu.Unlock()
	defer func() {
		a.mu.Lock()
		delete(a.answers, c.ID)
		a.mu.Unlock()
	}()
	c.Forwarded = true // it is where it can be carried out
	if a.inst != nil && c.Kind == cluster.Restart {
		if err := a.inst.CheckRestart(ctx); err != nil {
			return Reply{Text: fmt.Sprintf("Postgres on %s was not restarted: %v", a.self, err)}, nil
		}
	}
	if a.inst != nil && (c.Kind == cluster.Switchover || c.Kind == cluster.Restart) {
		if why := a.makeReady(ctx); why != "" {
			return Reply{Text: why}, nil
		}
	}
	a.tell(c)
	select {
	case x := <-got:
		return Reply{x.OK, x.Unknown, x.Text, x.Announcement}, nil
	case <-ctx.Done():
		return Reply{}, context.Cause(ctx)
	case <-time.After(answerWithin):
		return Reply{Unknown: true, Text: a.noAnswer()}, nil
	}
}

// noAnswer says why the core has not answered, as far as can be told.
func (a *agent) noAnswer() string {
	a.mu.Lock()
	defer a.mu.Unlock()
	if why, on := a.alarms[cluster.AlarmNoRegister.String()]; on || !a.view.Known {
		return "outcome unknown: " + cmp.Or(why, "the cluster state has not been read yet") + ". The command may still run once a majority of agents is back; see `holdfast status`"
	}
	return "timed out: the command may still run; see `holdfast status`"
}

// makeReady does what makes a switchover shorter: a checkpoint, so that the one behind
// the closed door has less to write, and standbys that look more often than at rest. It
// says why where that one would take longer than a stop may: nothing has happened then.
func (a *agent) makeReady(ctx context.Context) (why string) {
	early, cancel := context.WithTimeout(ctx, checkpointWithin)
	defer cancel()
	for began := time.Now(); ; began = time.Now() {
		err := a.inst.Checkpoint(early)
		if early.Err() != nil && ctx.Err() == nil {
			return fmt.Sprintf("not started: a checkpoint did not finish within %s, and writes would block during the shutdown checkpoint. Retry in a minute or under less write load", checkpointWithin)
		}
		if err != nil {
			a.log.Info("checkpoint before shutdown failed", "err", err)
		}
		if err != nil || time.Since(began) < a.timing.BackupStop/2 { // the one behind the closed door will take as long
			break
		}
	}
	soon, cancel := context.WithTimeout(ctx, attendWithin)
	defer cancel()
	var all sync.WaitGroup
	for _, id := range a.ask.peers() {
		all.Go(func() {
			var none struct{}
			if err := a.ask.post(soon, id, pathAttend, struct{}{}, &none); err != nil {
				a.log.Debug("cannot notify standby of planned shutdown", "node", id, "err", err)
			}
		})
	}
	all.Wait()
	return ""
}

// whoCan is the node that a request is for; empty: any.
func (a *agent) whoCan(ctx context.Context, c cluster.Command) cluster.NodeID {
	switch c.Kind {
	case cluster.Switchover, cluster.Restart:
		a.mu.Lock()
		defer a.mu.Unlock()
		return a.view.Register.Primary.Node
	case cluster.FailoverAllowDataLoss:
		for _, m := range a.status(ctx).Members {
			if m.Leads {
				return cluster.NodeID(m.Node)
			}
		}
	}
	return ""
}

func (a *agent) answer(x cluster.Answer) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if c := a.answers[x.ID]; c != nil {
		select {
		case c <- x:
		default:
		}
	}
}
