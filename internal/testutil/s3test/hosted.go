package s3test

import (
	"fmt"
	"io"
	"log"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// Behaviour is what hosted stores document and the local server lacks. The zero value passes
// every request on.
type Behaviour struct {
	// RewriteAcceptEncoding changes that header before the signature is checked, as Google
	// Cloud Storage does.
	RewriteAcceptEncoding bool
	// ReorderWrites lets the earlier of two writes of a key within one second win, as
	// Backblaze B2 may.
	ReorderWrites bool
	// MaxDeleteMarkers, if positive, times out a listing that passes more deleted keys. A
	// versioned bucket keeps a marker for each, and slows down with their number.
	MaxDeleteMarkers int
	// ExpiredToken is a session token that is answered with ExpiredToken.
	ExpiredToken string
	// Refuse selects the requests that are answered with 403 AccessDenied, as for a revoked key or
	// at Garage's quota.
	Refuse func(*http.Request) bool
	// NewBucket selects the requests that are refused although they are valid, as by a new bucket
	// at Hetzner. The answers are AccessDenied without a message and NoSuchBucket, in turn.
	NewBucket func(*http.Request) bool
	// SlowDown selects the requests that are answered with 503 SlowDown.
	SlowDown func(*http.Request) bool
	// ShedLoad selects the requests that are answered with 408 RequestCanceled, as Tigris does.
	ShedLoad func(*http.Request) bool
	// OtherRegion hides every written object from reads and listings that do not ask for strong
	// consistency, as a distant region of Tigris may.
	OtherRegion bool
	// Down resets every connection, and those of running downloads.
	Down bool

	// Latency is added to each request, half on its way there and half on its way back.
	Latency time.Duration
	// ByteCost is the time that each byte of an upload or a download takes.
	ByteCost time.Duration
	// Stalled holds every request until the stall ends or the client gives up.
	Stalled bool
	// EntryCost is the time that a listing needs for each old version or deleted key that it
	// passes, as in a versioned bucket on Ceph. With this or MaxDeleteMarkers, the bucket says
	// that it has versions.
	EntryCost time.Duration
}

// CephEntryCost is the EntryCost of a real Ceph: 4.8 s for 340,000 entries.
const CephEntryCost = 14 * time.Microsecond

// Draw sets the latency and the cost of listings for one seeded history. A history is short,
// so each of its deleted keys stands for many.
func (b *Behaviour) Draw(r *rand.Rand) {
	b.Latency = []time.Duration{5 * time.Millisecond, 30 * time.Millisecond, 60 * time.Millisecond}[r.IntN(3)]
	b.EntryCost = CephEntryCost * time.Duration(1+r.IntN(100))
}

// Hosted is a proxy that makes a Server behave like a hosted store.
type Hosted struct {
	Endpoint string

	server *Server
	proxy  *httputil.ReverseProxy

	mu        sync.Mutex
	behaviour Behaviour
	written   map[string]time.Time
	deleted   map[string]bool
	entries   map[string]int // of the index of a versioned bucket, by key
	costliest Listing
	changed   chan struct{} // closed by the next Change
	sent      int64
	refusals  int // by NewBucket
}

// Hosted starts a proxy on loopback. It ends with the test.
func (s *Server) Hosted(t testing.TB, b Behaviour) *Hosted {
	backend, err := url.Parse(s.Endpoint)
	check(t, err)
	h := &Hosted{server: s, behaviour: b, written: map[string]time.Time{}, deleted: map[string]bool{}, entries: map[string]int{}, changed: make(chan struct{})}
	h.proxy = &httputil.ReverseProxy{
		Rewrite:        func(r *httputil.ProxyRequest) { r.Out.URL.Scheme, r.Out.URL.Host = backend.Scheme, backend.Host },
		ModifyResponse: h.answer,
		ErrorHandler:   func(http.ResponseWriter, *http.Request, error) { panic(http.ErrAbortHandler) }, // as if the server were gone
		ErrorLog:       log.New(io.Discard, "", 0),
	}
	front := httptest.NewServer(h)
	t.Cleanup(func() {
		h.Change(func(b *Behaviour) { b.Stalled = false })
		front.CloseClientConnections()
		front.Close()
	})
	h.Endpoint = front.URL
	return h
}

// Options locates a prefix in the bucket, through the proxy.
func (h *Hosted) Options(prefix string) bucket.Options {
	o := h.server.Options(prefix)
	o.Endpoint = h.Endpoint
	return o
}

// Change edits the behaviour for later requests.
func (h *Hosted) Change(edit func(*Behaviour)) {
	h.mu.Lock()
	defer h.mu.Unlock()
	edit(&h.behaviour)
	close(h.changed)
	h.changed = make(chan struct{})
}

// Stall holds every request for d, and returns when the stall has ended.
func (h *Hosted) Stall(d time.Duration) {
	h.Change(func(b *Behaviour) { b.Stalled = true })
	time.Sleep(d)
	h.Change(func(b *Behaviour) { b.Stalled = false })
}

// Age gives a key n more old versions. The key need not exist.
func (h *Hosted) Age(key string, n int) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.entries[key] += n
}

// Listing is a request for a listing, and the old versions and deleted keys that it passed.
type Listing struct {
	Prefix, After string
	Passed        int
}

// Costliest returns the listing that has passed the most entries since the last call.
func (h *Hosted) Costliest() Listing {
	h.mu.Lock()
	defer h.mu.Unlock()
	l := h.costliest
	h.costliest = Listing{}
	return l
}

// Sent returns the bytes of all response bodies so far.
func (h *Hosted) Sent() int64 {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.sent
}

func (h *Hosted) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if r.ContentLength != 0 {
		r.Body = slowBody{r.Body, h}
	}
	if !h.delay(r) {
		panic(http.ErrAbortHandler)
	}
	switch status, body := h.judge(r); status {
	case 0:
		h.proxy.ServeHTTP(w, r)
	case statusReset:
		panic(http.ErrAbortHandler)
	default:
		_, _ = io.Copy(io.Discard, r.Body)
		w.WriteHeader(status)
		fmt.Fprint(w, body)
	}
}

// delay holds a request on its way to the store. It reports whether the client still waits.
func (h *Hosted) delay(r *http.Request) bool {
	b, changed := h.current()
	for b.Stalled {
		select {
		case <-changed:
			b, changed = h.current()
		case <-r.Context().Done():
			return false
		}
	}
	return wait.Sleep(r.Context(), b.Latency/2+b.EntryCost*time.Duration(h.passed(r.URL.Query())))
}

func (h *Hosted) current() (Behaviour, <-chan struct{}) {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.behaviour, h.changed
}

// passed counts the old versions and deleted keys from the start of a listing to the end of its prefix.
func (h *Hosted) passed(query url.Values) int {
	if !query.Has("list-type") || query.Has("continuation-token") { // the first page pays for all
		return 0
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	l := Listing{Prefix: query.Get("prefix"), After: query.Get("start-after")}
	for key, n := range h.entries {
		if strings.HasPrefix(key, l.Prefix) && key >= l.After { // Ceph also passes the versions of that very key
			l.Passed += n
		}
	}
	if l.Passed > h.costliest.Passed {
		h.costliest = l
	}
	return l.Passed
}

// answer delays a response on its way back.
func (h *Hosted) answer(r *http.Response) error {
	b, _ := h.current()
	wait.Sleep(r.Request.Context(), b.Latency/2)
	r.Body = hostedBody{r.Body, h}
	return nil
}

const statusReset = -1

func injected(code string) string {
	return "<Error><Code>" + code + "</Code><Message>injected by the test</Message></Error>"
}

// judge returns the proxy's own answer, or 0 to pass the request on.
func (h *Hosted) judge(r *http.Request) (status int, body string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	b, query := h.behaviour, r.URL.Query()
	key := strings.TrimPrefix(r.URL.Path, "/"+Bucket+"/")
	if b.RewriteAcceptEncoding {
		r.Header.Set("Accept-Encoding", r.Header.Get("Accept-Encoding")+",gzip(gfe)")
	}
	switch {
	case b.Down:
		return statusReset, ""
	case b.Refuse != nil && b.Refuse(r):
		return http.StatusForbidden, injected("AccessDenied")
	case b.NewBucket != nil && b.NewBucket(r):
		h.refusals++
		if h.refusals%2 == 0 {
			return http.StatusNotFound, "<Error><Code>NoSuchBucket</Code><Message></Message></Error>"
		}
		return http.StatusForbidden, "<Error><Code>AccessDenied</Code><Message></Message></Error>"
	case b.SlowDown != nil && b.SlowDown(r):
		return http.StatusServiceUnavailable, injected("SlowDown")
	case b.ShedLoad != nil && b.ShedLoad(r):
		return http.StatusRequestTimeout, injected("RequestCanceled")
	case b.OtherRegion && r.Method == http.MethodGet && r.Header.Get("X-Tigris-Consistent") != "true":
		return http.StatusNotFound, injected("NoSuchKey")
	case b.ExpiredToken != "" && r.Header.Get("X-Amz-Security-Token") == b.ExpiredToken:
		return http.StatusBadRequest, injected("ExpiredToken")
	case r.Header.Get("If-None-Match") != "": // Backblaze B2 has no conditional writes
		return http.StatusNotImplemented, injected("NotImplemented")
	case query.Has("versioning") && r.Method == http.MethodGet && (b.EntryCost > 0 || b.MaxDeleteMarkers > 0):
		return http.StatusOK, "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"
	case query.Has("list-type"):
		if b.MaxDeleteMarkers > 0 && h.markers(query.Get("prefix"), query.Get("start-after")) > b.MaxDeleteMarkers {
			return http.StatusGatewayTimeout, injected("GatewayTimeout")
		}
	case query.Has("uploadId"):
	case r.Method == http.MethodDelete:
		h.deleted[key] = true
		h.entries[key] += 2 // the version and its marker
		delete(h.written, key)
	case r.Method == http.MethodPut:
		if b.ReorderWrites && time.Since(h.written[key]) < time.Second {
			return http.StatusOK, ""
		}
		if !h.written[key].IsZero() {
			h.entries[key]++
		}
		h.written[key] = time.Now()
		delete(h.deleted, key)
	}
	return 0, ""
}

func (h *Hosted) markers(prefix, after string) (n int) {
	for key := range h.deleted {
		if strings.HasPrefix(key, prefix) && key > after {
			n++
		}
	}
	return n
}

type hostedBody struct {
	io.ReadCloser
	from *Hosted
}

// slowBody has only the ByteCost of a hostedBody.
type slowBody hostedBody

func (b slowBody) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p)
	behaviour, _ := b.from.current()
	time.Sleep(time.Duration(n) * behaviour.ByteCost)
	return n, err
}

func (b hostedBody) Read(p []byte) (int, error) {
	n, err := slowBody(b).Read(p)
	b.from.mu.Lock()
	defer b.from.mu.Unlock()
	if b.from.behaviour.Down {
		return 0, io.ErrUnexpectedEOF
	}
	b.from.sent += int64(n)
	return n, err
}
