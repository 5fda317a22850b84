package sqlite

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"path/filepath"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/errkind"
	"github.com/holdfast-db/holdfast/internal/sqlite/guest"
	"github.com/holdfast-db/holdfast/internal/sqlite/layout"
	"github.com/holdfast-db/holdfast/internal/sqlite/primary"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sqlite/statedir"
	"github.com/holdfast-db/holdfast/internal/sys/fileops"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

const (
	syncRoute   = "/sync"
	reloadRoute = "/reload"

	// DefaultSyncTimeout is how long a sync waits unless its caller says otherwise.
	DefaultSyncTimeout = 30 * time.Second
	// MaxSyncTimeout is the longest that a caller may ask for.
	MaxSyncTimeout = time.Hour

	// restartPatience lets the rollback of a version that keeps crashing wait for the service manager to restart holdfast.
	restartPatience = 8 * time.Second
)

// Synced is the position in the bucket that has every commit before a sync.
type Synced struct {
	replica.Position
	Seconds float64 `json:"seconds"`
}

// Reloaded is the outcome of a reload.
type Reloaded struct {
	Restarted bool    `json:"restarted"` // false on a standby
	Seconds   float64 `json:"seconds"`
}

// failure is an error as the control socket carries it.
type failure struct {
	Error string      `json:"error,omitempty"`
	Kind  failureKind `json:"kind,omitempty"`
}

type failureKind string

var failureKinds = map[failureKind]error{"refused": errkind.ErrRefused, "invalid": errkind.ErrInvalid, "application": primary.ErrApplication}

func failureOf(err error) (f failure) {
	if err == nil {
		return f
	}
	f.Error = err.Error()
	for kind, target := range failureKinds {
		if errors.Is(err, target) {
			f.Kind = kind
		}
	}
	return f
}

func (f failure) err() error {
	switch {
	case f.Error == "":
		return nil
	case failureKinds[f.Kind] != nil:
		return errkind.With(errors.New(f.Error), failureKinds[f.Kind])
	}
	return errors.New(f.Error)
}

type syncRequest struct {
	Timeout time.Duration `json:"timeout"`
}

type syncReply struct {
	Synced
	failure
}

type reloadReply struct {
	Reloaded
	failure
}

func (n *node) sync(ctx context.Context, timeout time.Duration) (Synced, error) {
	began := time.Now()
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	at, err := n.host.Sync(ctx)
	return Synced{at, time.Since(began).Seconds()}, err
}

// addCommands adds the routes of Sync, Exec and Reload to the control socket.
func (n *node) addCommands(control *http.ServeMux) {
	control.HandleFunc("POST "+syncRoute, func(w http.ResponseWriter, r *http.Request) {
		var request syncRequest
		var synced Synced
		err := json.NewDecoder(r.Body).Decode(&request)
		if err == nil {
			synced, err = n.sync(r.Context(), request.Timeout)
		}
		_ = json.NewEncoder(w).Encode(syncReply{synced, failureOf(err)})
	})
	control.HandleFunc("POST "+guest.GateRoute, n.serveExec)
	control.HandleFunc("POST "+guest.Route, n.serveGuest)
	control.HandleFunc("POST "+reloadRoute, func(w http.ResponseWriter, r *http.Request) {
		began := time.Now()
		restarted, err := n.host.Reload(r.Context())
		_ = json.NewEncoder(w).Encode(reloadReply{Reloaded{restarted, time.Since(began).Seconds()}, failureOf(err)})
	})
}

// serveSync is POST /sync of --listen.
func (n *node) serveSync(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Content-Type", "application/json")
	fail := func(status int, err error) {
		w.WriteHeader(status)
		_ = json.NewEncoder(w).Encode(failure{Error: err.Error()})
	}
	timeout := DefaultSyncTimeout
	if query := r.URL.Query(); query.Has("timeout") {
		timeout, _ = time.ParseDuration(query.Get("timeout"))
	}
	if timeout <= 0 || timeout > MaxSyncTimeout {
		fail(http.StatusBadRequest, errors.New("timeout must be a duration of at most 1h, such as 5s"))
		return
	}
	switch synced, err := n.syncAnywhere(r.Context(), timeout); {
	case err == nil:
		_ = json.NewEncoder(w).Encode(synced)
	case errors.Is(err, errkind.ErrRefused):
		fail(http.StatusConflict, err)
	default:
		fail(http.StatusServiceUnavailable, err)
	}
}

// Sync asks the process that manages path to make every earlier commit safe.
func Sync(ctx context.Context, path string, timeout time.Duration) (Synced, error) {
	began := time.Now()
	managed, file, err := findManaged(path)
	if err != nil {
		return Synced{}, err
	}
	ctx, cancel := context.WithTimeout(ctx, timeout+2*time.Second) // that process may be frozen
	defer cancel()
	var reply syncReply
	err = statedir.CallControl(ctx, managed, syncRoute, syncRequest{timeout}, &reply)
	if err != nil {
		return Synced{}, explainControl(path, err)
	}
	if reply.Error == "" && file != "" && !fileops.MayExist(layout.MemberState(layout.RootOf(managed), file)+layout.StateSuffix) {
		return Synced{}, errkind.Invalid("%s is not among the databases that holdfast replicates in %s: check its name against `holdfast sqlite status`", file, layout.RootOf(managed))
	}
	reply.Seconds = time.Since(began).Seconds()
	return reply.Synced, reply.err()
}

// Reload asks the process that manages path to restart its application.
func Reload(ctx context.Context, path string) (Reloaded, error) {
	managed, _, err := findManaged(path)
	if err != nil {
		return Reloaded{}, err
	}
	var reply reloadReply
	for began := time.Now(); ; {
		err := statedir.CallControl(ctx, managed, reloadRoute, struct{}{}, &reply)
		if err == nil {
			break
		}
		restarting := isDisconnect(err) || errors.Is(err, statedir.ErrNotRunning) && fileops.MayExist(managed+layout.StateSuffix)
		if !restarting || time.Since(began) > restartPatience || !wait.Sleep(ctx, replica.ClaimPoll) {
			return Reloaded{}, explainControl(path, err)
		}
	}
	return reply.Reloaded, reply.err()
}

// findManaged returns the database whose process manages path. For a file in a replicated directory, that is the catalog, and file is its name.
func findManaged(path string) (managed, file string, err error) {
	resolved, err := layout.Resolve(path)
	if err != nil {
		return "", "", err
	}
	if running, _ := statedir.IsManaged(resolved); running || layout.RootOf(resolved) != "" {
		return resolved, "", nil
	}
	for dir := filepath.Dir(resolved); dir != filepath.Dir(dir); dir = filepath.Dir(dir) {
		if catalog := layout.CatalogOf(dir); fileops.MayExist(catalog + layout.StateSuffix) {
			file, err = filepath.Rel(dir, resolved)
			return catalog, file, err
		}
	}
	return resolved, "", nil
}

// isDisconnect reports whether the other process has read the request, and closed the connection without an answer.
func isDisconnect(err error) bool {
	return errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF)
}

func explainControl(path string, err error) error {
	switch {
	case errors.Is(err, statedir.ErrNotRunning):
		return errkind.Refuse("no `holdfast sqlite` process manages %s: check the path, or start it", path)
	case errors.Is(err, statedir.ErrUnknownRoute):
		return errkind.Invalid("the process that manages %s runs an earlier release of holdfast: restart it first", path)
	case errors.Is(err, fs.ErrPermission):
		return errkind.Invalid("%w: run as the user of `holdfast sqlite`", err)
	}
	return fmt.Errorf("the process that manages %s gave no result, and may have ended: %w", path, err)
}
