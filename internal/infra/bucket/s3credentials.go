package bucket

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"time"
	"unicode/utf8"

	"github.com/aws/aws-sdk-go-v2/aws"
	v4 "github.com/aws/aws-sdk-go-v2/aws/signer/v4"
	awshttp "github.com/aws/aws-sdk-go-v2/aws/transport/http"
	"github.com/aws/aws-sdk-go-v2/config"
	"github.com/aws/smithy-go"

	"github.com/holdfast-db/holdfast/internal/sys/fileops"
)

// loadConfig runs the SDK's search for settings and credentials.
func (o Options) loadConfig(ctx context.Context, options []func(*config.LoadOptions) error) (cfg aws.Config, err error) {
	var text []byte
	if o.CredentialsFile != "" { // the SDK would ignore an unreadable file, and read an endless one
		if text, err = fileops.ReadLimited(o.CredentialsFile, fileops.SmallFileLimit); err != nil {
			return cfg, fmt.Errorf("read the S3 credentials file: %w", err)
		}
	}
	if err := o.checkDefaultFiles(); err != nil {
		return cfg, fmt.Errorf("load the S3 configuration: %w", err)
	}
	if cfg, err = config.LoadDefaultConfig(ctx, options...); err == nil {
		return cfg, nil
	}
	_, lacksProfile := errors.AsType[config.SharedConfigProfileNotExistError](err)
	lacksKey := lacksProfile || strings.Contains(err.Error(), "partial credentials") // which has no type
	switch {
	case o.CredentialsFile == "" || !lacksKey:
		return cfg, fmt.Errorf("load the S3 configuration: %w", err)
	case bytes.HasPrefix(text, []byte("\ufeff")) || !utf8.Valid(text):
		return cfg, fmt.Errorf("cannot read the S3 credentials in %s: save it as UTF-8 without a byte order mark", o.CredentialsFile)
	}
	return cfg, errors.New("no S3 credentials: " + o.credentialsAdvice())
}

// checkDefaultFiles limits the size of the files that the SDK finds by itself, and reads whole.
func (o Options) checkDefaultFiles() error {
	env, _ := config.NewEnvConfig() // the SDK reports an invalid variable
	files := []string{cmp.Or(env.SharedConfigFile, config.DefaultSharedConfigFilename())}
	if o.CredentialsFile == "" {
		files = append(files, cmp.Or(env.SharedCredentialsFile, config.DefaultSharedCredentialsFilename()), env.WebIdentityTokenFilePath)
	}
	if o.CAFile == "" {
		files = append(files, env.CustomCABundle)
	}
	for _, file := range files {
		if err := fileops.CheckLimit(file, fileops.SmallFileLimit); err != nil {
			return err
		}
	}
	return nil
}

// credentialsAdvice says where the key belongs. It quotes nothing from the file.
func (o Options) credentialsAdvice() string {
	if o.CredentialsFile == "" {
		return "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or name a credentials file"
	}
	return fmt.Sprintf(`%s needs the three lines "[%s]", "aws_access_key_id = ..." and "aws_secret_access_key = ..."`, o.CredentialsFile, cmp.Or(o.Profile, "default"))
}

// credentials looks for credentials anew after the store has refused them. That renews those of
// a role, and rereads a file in which the key or the session token was rotated.
type credentials struct {
	load   func(context.Context) (aws.Config, error)
	advice string // for when there are none

	mu       sync.Mutex
	provider aws.CredentialsProvider // nil once they have expired

	rotations atomic.Uint64 // how often reread has found another key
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
		err = &credentialsError{p.advice, err}
	}
	return c, err
}

// InvalidateCredentials is what the SDK calls after an ExpiredToken response.
func (p *credentials) InvalidateCredentials(aws.Credentials) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.provider = nil
}

// reread switches to the configured key if that has changed. It keeps the present one while the
// file cannot be read, and leaves a role's temporary credentials to InvalidateCredentials.
func (p *credentials) reread(ctx context.Context) {
	used, err := p.Retrieve(ctx)
	if err != nil || used.CanExpire {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	cfg, err := p.load(ctx)
	if err != nil {
		return
	}
	if found, err := cfg.Credentials.Retrieve(ctx); err == nil && found != used {
		p.provider = cfg.Credentials
		p.rotations.Add(1)
	}
}

// uncachedSigner signs each request anew. The SDK's signer caches its key by the key's ID, and so
// would go on using a secret that has changed.
type uncachedSigner struct{}

func (uncachedSigner) SignHTTP(ctx context.Context, c aws.Credentials, r *http.Request, hash, service, region string, at time.Time, o ...func(*v4.SignerOptions)) error {
	signer := v4.NewSigner(func(o *v4.SignerOptions) { o.DisableURIPathEscaping = true }) // as S3 requires
	return signer.SignHTTP(ctx, c, r, hash, service, region, at, o...)
}

// mayBeRevoked reports whether err may be a store's answer to a key that is no longer valid.
func mayBeRevoked(err error) bool {
	api, ok := errors.AsType[smithy.APIError](err)
	if !ok {
		return false
	}
	if code := api.ErrorCode(); code == "InvalidToken" || code == versityUnknownKey {
		return true
	}
	return hasDenialStatus(err)
}

// hasDenialStatus reports whether the answer was 403, or 401 as from Cloudflare R2.
func hasDenialStatus(err error) bool {
	r, ok := errors.AsType[*awshttp.ResponseError](err)
	return ok && (r.HTTPStatusCode() == http.StatusUnauthorized || r.HTTPStatusCode() == http.StatusForbidden)
}

const versityUnknownKey = "XAdminUserNotFound"

// send is persist for a request to b. It repeats a refused request if the key has been rotated, or
// if the bucket may be new.
func send[T any](ctx context.Context, b *s3Bucket, verb, key string, request func() (T, error)) (T, error) {
	explain := func(err error) error { return b.explain(verb, key, err) }
	withCurrentKey := func() (T, error) {
		before := b.credentials.rotations.Load()
		out, err := request()
		if !mayBeRevoked(err) {
			return out, err
		}
		b.credentials.reread(ctx)
		if b.credentials.rotations.Load() == before { // a concurrent request may have found the new key
			return out, err
		}
		return request()
	}
	return persist(ctx, explain, func() (T, error) { return repeatRefused(ctx, withCurrentKey) })
}

// credentialsError says where credentials go when the SDK finds none.
type credentialsError struct {
	advice string
	cause  error
}

func (e *credentialsError) Error() string {
	return fmt.Sprintf("no S3 credentials: %s (%v)", e.advice, e.cause)
}
