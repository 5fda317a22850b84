package statuspage

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"crypto/subtle"
	"encoding/base64"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"syscall"
	"time"

	"github.com/holdfast-db/holdfast/internal/measure/history"
	"github.com/holdfast-db/holdfast/internal/measure/indexes"
	"github.com/holdfast-db/holdfast/internal/node/api"
)

// ErrNotLoopback is returned for an address that other hosts could reach.
var ErrNotLoopback = errors.New("the page has no TLS, so it listens only on loopback: use 127.0.0.1:PORT, and reach it with `ssh -L` or `kubectl port-forward`")

// statusTimeout is shorter than the time after which page.js calls the data stale.
const statusTimeout = 4 * time.Second

// Source is where a page gets what it shows.
type Source struct {
	Status  func(context.Context) (api.Status, error)
	History history.Asker
	Indexes indexes.Asker
}

// view has only the part that page.js asks for. The whole page lacks the indexes, which take longer.
func (src Source) view(ctx context.Context, query url.Values) (v view, err error) {
	var s api.Status
	part := query.Get("part")
	if part == "" || part == "status" {
		limited, cancel := context.WithTimeout(ctx, statusTimeout)
		defer cancel()
		s, err = src.Status(limited)
	}
	v = newView(s, time.Now())
	v.Live = true
	if part != "" { // the browser has them
		v.CSS, v.Script = "", ""
	}
	if part == "history" || part == "" && err == nil {
		v.History = newHistoryView(ctx, src.History, query, time.Now())
	}
	if part == "indexes" {
		v.Indexes = newIndexesView(ctx, src.Indexes)
	}
	return v, err
}

// Serve shows the page on a loopback address until ctx ends. It returns at once, with
// the page's URL, whose path is a random token.
func Serve(ctx context.Context, address string, src Source) (string, error) {
	if host, _, err := net.SplitHostPort(address); err != nil || host != "localhost" && !net.ParseIP(host).IsLoopback() {
		return "", ErrNotLoopback
	}
	l, err := new(net.ListenConfig).Listen(ctx, "tcp", address)
	if err != nil {
		return "", err
	}
	path := "/" + rand.Text()
	s := &http.Server{Handler: handler(path, src), ReadHeaderTimeout: 10 * time.Second}
	go func() { _ = s.Serve(l) }()
	context.AfterFunc(ctx, func() { _ = s.Close() })
	return "http://" + l.Addr().String() + path, nil
}

func handler(path string, src Source) http.Handler {
	sum := sha256.Sum256([]byte(script()))
	policy := fmt.Sprintf("default-src 'none'; style-src 'unsafe-inline'; img-src data:; connect-src 'self'; script-src 'sha256-%s'; form-action 'none'; frame-ancestors 'none'", base64.StdEncoding.EncodeToString(sum[:]))
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if subtle.ConstantTimeCompare([]byte(r.URL.Path), []byte(path)) != 1 {
			http.Error(w, "Open the whole address that `holdfast status --web` printed. It changes with each start.", http.StatusNotFound)
			return
		}
		if r.Method != http.MethodGet && r.Method != http.MethodHead {
			http.Error(w, "This page is read-only.", http.StatusMethodNotAllowed)
			return
		}
		v, err := src.view(r.Context(), r.URL.Query())
		for name, value := range map[string]string{"Content-Type": "text/html; charset=utf-8", "Content-Security-Policy": policy, "Cache-Control": "no-store", "Referrer-Policy": "no-referrer"} {
			w.Header().Set(name, value)
		}
		if err != nil {
			v.Error = err.Error()
			w.WriteHeader(http.StatusServiceUnavailable)
		}
		_ = page.Execute(w, v) // the browser has gone
	})
}

// DefaultAddress is where the page listens unless it is given an address.
const DefaultAddress = "127.0.0.1:7488"

// ServeOrDefault takes any free port if no address is given and the default is in use.
func ServeOrDefault(ctx context.Context, address string, src Source) (string, error) {
	if address != "" {
		return Serve(ctx, address, src)
	}
	page, err := Serve(ctx, DefaultAddress, src)
	if errors.Is(err, syscall.EADDRINUSE) {
		return Serve(ctx, "127.0.0.1:0", src)
	}
	return page, err
}
