package bucket

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"sync/atomic"
	"syscall"
	"time"

	awshttp "github.com/aws/aws-sdk-go-v2/aws/transport/http"
	"github.com/aws/smithy-go"

	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// Outage describes a request that is waiting for the store to come back.
type Outage struct {
	Cause         error
	Waited, Limit time.Duration
}

type outagePolicy struct {
	limit    time.Duration
	notify   func(Outage)
	answered atomic.Bool // a request has succeeded, so the address and the credentials are right
}

type outageKey struct{}

// WaitOutOutages returns a context whose requests wait up to limit for a store that is
// unreachable, overloaded or throttling, and then continue where they stopped. notify is called
// before each new attempt. A directory repeats only reads.
func WaitOutOutages(ctx context.Context, limit time.Duration, notify func(Outage)) context.Context {
	return context.WithValue(ctx, outageKey{}, &outagePolicy{limit: limit, notify: notify})
}

// firstContactLimit bounds the wait for errors that a wrong option causes too.
const firstContactLimit = 30 * time.Second

// limitFor returns how long to wait after err, or 0 if waiting cannot help.
func (p *outagePolicy) limitFor(err error) time.Duration {
	doubtful := p.limit
	if !p.answered.Load() {
		doubtful = min(p.limit, firstContactLimit)
	}
	if api, ok := errors.AsType[smithy.APIError](err); ok {
		switch api.ErrorCode() {
		case "SlowDown", "RequestTimeout", "InternalError": // S3 may send these with status 200 or 400
			return p.limit
		case "ExpiredToken":
			return doubtful
		}
	}
	if r, ok := errors.AsType[*awshttp.ResponseError](err); ok && r.Response != nil && r.Response.Response != nil {
		if code := r.HTTPStatusCode(); code == http.StatusTooManyRequests || code == http.StatusRequestTimeout || code >= 500 && code != http.StatusNotImplemented {
			return p.limit
		}
	}
	switch {
	case errors.As(err, new(*tls.CertificateVerificationError)), errors.Is(err, http.ErrSchemeMismatch):
		return 0
	case errors.As(err, new(*credentialsError)), errors.Is(err, errUnmounted):
		if !p.answered.Load() {
			return 0
		}
		return p.limit
	case errors.As(err, new(*url.Error)), errors.As(err, new(*net.OpError)), errors.As(err, new(*smithy.DeserializationError)), errors.Is(err, errCutShort),
		errors.Is(err, syscall.EIO), errors.Is(err, syscall.ESTALE), errors.Is(err, syscall.ETIMEDOUT), errors.Is(err, syscall.ENOTCONN):
		return doubtful
	}
	return 0
}

// persist repeats request as the context's policy allows. explain words its errors for users.
func persist[T any](ctx context.Context, explain func(error) error, request func() (T, error)) (T, error) {
	p, _ := ctx.Value(outageKey{}).(*outagePolicy)
	for began := time.Now(); ; {
		out, err := request()
		if p == nil || ctx.Err() != nil {
			return out, explain(err)
		}
		limit, waited := p.limitFor(err), time.Since(began)
		switch {
		case err == nil:
			p.answered.Store(true)
			return out, nil
		case limit <= 0:
			return out, explain(err)
		case waited >= limit:
			return out, fmt.Errorf("%w (gave up after %s)", explain(err), waited.Round(time.Second))
		}
		p.notify(Outage{explain(err), waited, limit})
		if !wait.Sleep(ctx, min(limit-waited, 2*time.Second, 100*time.Millisecond+waited/8)) {
			return out, errors.Join(ctx.Err(), explain(err))
		}
	}
}
