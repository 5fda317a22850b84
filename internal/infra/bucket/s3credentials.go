package bucket

import (
	"context"
	"fmt"
	"sync"

	"github.com/aws/aws-sdk-go-v2/aws"
)

// credentials looks for credentials anew after the store has called them expired. That renews
// those of a role, and rereads a file in which another program rotates session tokens.
type credentials struct {
	load func(context.Context) (aws.Config, error)

	mu       sync.Mutex
	provider aws.CredentialsProvider // nil after a rejection
}

func (p *credentials) current(ctx context.Context) (aws.CredentialsProvider, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.provider == nil {
		cfg, err := p.load(ctx)
		if err != nil {
			return nil, err
		}
		p.provider = cfg.Credentials
	}
	return p.provider, nil
}

func (p *credentials) Retrieve(ctx context.Context) (c aws.Credentials, err error) {
	provider, err := p.current(ctx)
	if err == nil {
		c, err = provider.Retrieve(ctx)
	}
	if err != nil && ctx.Err() == nil {
		err = &credentialsError{err}
	}
	return c, err
}

// InvalidateCredentials is what the SDK calls after an ExpiredToken response.
func (p *credentials) InvalidateCredentials(aws.Credentials) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.provider = nil
}

// credentialsError says where credentials go when the SDK finds none.
type credentialsError struct{ cause error }

func (e *credentialsError) Error() string {
	return fmt.Sprintf("no S3 credentials: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or name a credentials file (%v)", e.cause)
}
