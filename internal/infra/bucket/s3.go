package bucket

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"net"
	"net/http"
	"net/url"
	"strings"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/aws/ratelimit"
	"github.com/aws/aws-sdk-go-v2/aws/retry"
	awshttp "github.com/aws/aws-sdk-go-v2/aws/transport/http"
	"github.com/aws/aws-sdk-go-v2/config"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/smithy-go"
	"github.com/aws/smithy-go/logging"
	"github.com/aws/smithy-go/middleware"
	smithyhttp "github.com/aws/smithy-go/transport/http"
	"golang.org/x/sync/errgroup"

	"github.com/holdfast-db/holdfast/internal/sys/fileops"
)

const (
	stallTimeout  = 30 * time.Second // without a byte in either direction
	maxAttempts   = 5
	deleteWorkers = 16
	idleConns     = 32   // a catalog reads about four descriptions of eight backups at once
	maxPage       = 1000 // keys in one answer to a listing
)

type s3Bucket struct {
	client      *s3.Client
	name        string
	credentials *credentials
}

func openS3(ctx context.Context, name string, o Options) (*s3Bucket, error) {
	load := []func(*config.LoadOptions) error{
		config.WithRegion(o.Region), config.WithDefaultRegion("us-east-1"), config.WithLogger(logging.Nop{}),
		config.WithHTTPClient(awshttp.NewBuildableClient()),
		config.WithSharedConfigProfile(o.Profile),
	}
	if o.CAFile != "" {
		certs, err := fileops.ReadLimited(o.CAFile, fileops.SmallFileLimit)
		if err != nil {
			return nil, fmt.Errorf("read the S3 CA file: %w", err)
		}
		load = append(load, func(l *config.LoadOptions) error { l.CustomCABundle = bytes.NewReader(certs); return nil }) // read by each load
	}
	if o.CredentialsFile != "" {
		load = append(load, config.WithSharedCredentialsFiles([]string{o.CredentialsFile}),
			config.WithSharedConfigProfile(cmp.Or(o.Profile, "default")))
	}
	creds := &credentials{advice: o.credentialsAdvice(), load: func(ctx context.Context) (aws.Config, error) { return o.loadConfig(ctx, load) }}
	cfg, err := creds.load(ctx)
	if err != nil {
		return nil, err
	}
	creds.provider, cfg.Credentials = cfg.Credentials, creds
	return &s3Bucket{name: name, credentials: creds, client: s3.NewFromConfig(cfg, o.configureClient)}, nil
}

func (o Options) configureClient(c *s3.Options) {
	if o.Endpoint != "" {
		c.BaseEndpoint = &o.Endpoint
	}
	c.UsePathStyle = c.BaseEndpoint != nil
	if o.PathStyle != nil {
		c.UsePathStyle = *o.PathStyle
	}
	// Many stores reject the SDK's CRC32 trailers. Uploads carry Content-MD5.
	c.RequestChecksumCalculation = aws.RequestChecksumCalculationWhenRequired
	c.ResponseChecksumValidation = aws.ResponseChecksumValidationWhenRequired
	c.ContinueHeaderThresholdBytes = -1
	c.HTTPSignerV4 = uncachedSigner{}
	c.APIOptions = append(c.APIOptions, unsignAcceptEncoding)
	if c.BaseEndpoint != nil {
		// Tigris once documented this header for consistent reads between regions. Nothing relies on
		// it: the manual asks for a bucket type that promises them. Other stores ignore it.
		c.APIOptions = append(c.APIOptions, smithyhttp.SetHeaderValue("X-Tigris-Consistent", "true"))
	}
	c.Retryer = retry.NewStandard(func(r *retry.StandardOptions) {
		r.MaxAttempts, r.RateLimiter = maxAttempts, ratelimit.None
		r.Retryables = append(r.Retryables, retry.RetryableErrorCode{Codes: map[string]struct{}{"ExpiredToken": {}}}, // with renewed credentials
			retry.RetryableHTTPStatusCode{Codes: map[int]struct{}{http.StatusTooManyRequests: {}, http.StatusRequestTimeout: {}}})
		r.Backoff = retry.BackoffDelayerFunc(func(attempt int, _ error) (time.Duration, error) {
			return 100 * time.Millisecond << attempt, nil
		})
	})
	if client, ok := c.HTTPClient.(*awshttp.BuildableClient); ok {
		c.HTTPClient = client.WithTransportOptions(func(t *http.Transport) {
			t.DialContext, t.MaxIdleConnsPerHost, t.IdleConnTimeout = dial, idleConns, stallTimeout/2
			// HTTP/2 would send every retry over the one connection that has stopped answering.
			t.Protocols = new(http.Protocols)
			t.Protocols.SetHTTP1(true)
			t.TLSClientConfig.NextProtos = nil // a cloned transport offers h2
		}).Freeze()
	}
}

// unsignAcceptEncoding keeps that header out of the signature, because Google Cloud Storage
// rewrites it. It is still sent: otherwise Go would ask for gzip and decompress what it gets.
func unsignAcceptEncoding(stack *middleware.Stack) error {
	const signing, header = "Signing", "Accept-Encoding"
	step := func(name string, change func(http.Header)) middleware.FinalizeMiddleware {
		return middleware.FinalizeMiddlewareFunc(name, func(ctx context.Context, in middleware.FinalizeInput, next middleware.FinalizeHandler) (middleware.FinalizeOutput, middleware.Metadata, error) {
			if r, ok := in.Request.(*smithyhttp.Request); ok {
				change(r.Header)
			}
			return next.HandleFinalize(ctx, in)
		})
	}
	return errors.Join(
		stack.Finalize.Insert(step("RemoveAcceptEncoding", func(h http.Header) { h.Del(header) }), signing, middleware.Before),
		stack.Finalize.Insert(step("RestoreAcceptEncoding", func(h http.Header) { h.Set(header, "identity") }), signing, middleware.After))
}

func dial(ctx context.Context, network, address string) (net.Conn, error) {
	conn, err := (&net.Dialer{Timeout: 5 * time.Second}).DialContext(ctx, network, address)
	if err != nil {
		return nil, err
	}
	return stallConn{conn}, nil
}

// stallConn fails a transfer that stops moving, however long a moving one takes.
type stallConn struct{ net.Conn }

func (c stallConn) Read(p []byte) (int, error) {
	_ = c.SetDeadline(time.Now().Add(stallTimeout))
	return c.Conn.Read(p)
}

func (c stallConn) Write(p []byte) (int, error) {
	_ = c.SetDeadline(time.Now().Add(stallTimeout))
	return c.Conn.Write(p)
}

func (b *s3Bucket) URL() string { return "s3://" + b.name }

// explain classifies an SDK error and removes the layers that tell users nothing.
func (b *s3Bucket) explain(verb, key string, err error) error {
	if err == nil {
		return nil
	}
	if api, ok := errors.AsType[smithy.APIError](err); ok {
		switch code := api.ErrorCode(); {
		case code == "NoSuchKey", code == "NoSuchVersion":
			err = ErrNotFound
		case code == "NoSuchBucket":
			return fmt.Errorf("%s: %w: check its name and the endpoint, or create it%s", b.URL(), ErrNoBucket, newBucketHint)
		case code == "PermanentRedirect" || code == "AuthorizationHeaderMalformed":
			err = fmt.Errorf("check the region: %w", api)
		case code == "ExpiredToken":
			err = fmt.Errorf("%w (%s): renew the S3 session token", ErrDenied, code)
		case code == versityUnknownKey, code != "RequestTimeTooSkewed" && hasDenialStatus(err):
			answer := strings.TrimRight(code+": "+messageOf(api), ":. ") // only the message tells a full bucket from a wrong key
			err = fmt.Errorf("%w (%s): check the S3 credentials, and the bucket's policy and quota", ErrDenied, answer)
			if messageOf(api) == "" { // as from Ceph
				err = fmt.Errorf("%w%s", err, newBucketHint)
			}
		default:
			err = api
		}
	} else if missing, ok := errors.AsType[*credentialsError](err); ok {
		err = fmt.Errorf("%w: %w", ErrDenied, missing)
	} else if request, ok := errors.AsType[*url.Error](err); ok {
		err = fmt.Errorf("cannot reach the S3 endpoint: %w", request.Err)
	}
	return fmt.Errorf("%s %s/%s: %w", verb, b.URL(), key, err)
}

func (b *s3Bucket) List(ctx context.Context, prefix, after string) ([]Object, error) {
	return b.ListFirst(ctx, prefix, after, math.MaxInt)
}

func (b *s3Bucket) ListFirst(ctx context.Context, prefix, after string, n int) ([]Object, error) {
	in := &s3.ListObjectsV2Input{Bucket: &b.name, Prefix: &prefix}
	if after != "" {
		in.StartAfter = &after
	}
	if n < maxPage { // or the store would read a whole page of its index
		in.MaxKeys = aws.Int32(int32(n))
	}
	var objects []Object
	for pages := s3.NewListObjectsV2Paginator(b.client, in); pages.HasMorePages() && len(objects) < n; {
		page, err := send(ctx, b, "list", prefix, func() (*s3.ListObjectsV2Output, error) { return pages.NextPage(ctx) })
		if err != nil {
			return nil, err
		}
		for _, o := range page.Contents {
			if key := aws.ToString(o.Key); !strings.HasSuffix(key, "/") { // a console's folder marker
				objects = append(objects, Object{key, aws.ToInt64(o.Size), aws.ToTime(o.LastModified)})
			}
		}
	}
	return objects[:min(n, len(objects))], nil
}

// Delete sends one request per key: stores disagree on the checksum that
// DeleteObjects requires.
func (b *s3Bucket) Delete(ctx context.Context, keys ...string) error {
	if err := checkKeys(keys...); err != nil {
		return err
	}
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(deleteWorkers)
	for _, key := range keys {
		g.Go(func() error {
			_, err := send(ctx, b, "delete", key, func() (*s3.DeleteObjectOutput, error) {
				return b.client.DeleteObject(ctx, &s3.DeleteObjectInput{Bucket: &b.name, Key: &key})
			})
			if !errors.Is(err, ErrNotFound) {
				return err
			}
			return nil
		})
	}
	return g.Wait()
}
