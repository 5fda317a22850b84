package standby

import (
	"context"
	"sync"

	"github.com/holdfast-db/holdfast/internal/node/instance/worker"
)

// fence keeps a Follow or FetchWAL that started before an election from restoring a
// replication credential.
type fence struct {
	mu  sync.Mutex
	ctx context.Context
	end context.CancelCauseFunc
}

// Raise cancels all tokens. Once it returns, none of their holders can write.
func (f *fence) Raise(parent context.Context) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.end != nil {
		f.end(worker.ErrCancelled)
	}
	f.ctx, f.end = context.WithCancelCause(parent)
}

// Token returns a token that is valid until the next raise.
func (f *fence) Token(parent context.Context) fenceToken {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.end == nil {
		f.ctx, f.end = context.WithCancelCause(parent)
	}
	return fenceToken{f, f.ctx}
}

// fenceToken lets one operation write until the fence is raised.
type fenceToken struct {
	f   *fence
	ctx context.Context
}

// Join returns a context that ends with ctx or with the token.
func (p fenceToken) Join(ctx context.Context) (context.Context, context.CancelFunc) {
	out, end := context.WithCancelCause(ctx)
	stop := context.AfterFunc(p.ctx, func() { end(context.Cause(p.ctx)) })
	return out, func() { stop(); end(nil) }
}

// do runs fn unless the fence was raised; it cannot be raised meanwhile.
func (p fenceToken) do(fn func() error) error {
	p.f.mu.Lock()
	defer p.f.mu.Unlock()
	if p.ctx.Err() != nil {
		return context.Cause(p.ctx)
	}
	return fn()
}
