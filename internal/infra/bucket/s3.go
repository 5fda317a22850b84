package bucket

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"os"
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
	"golang.org/x/sync/errgroup"
)

const (
	stallTimeout  = 30 * time.Second // without a byte in either direction
	maxAttempts   = 5
	deleteWorkers = 16
)

type s3Bucket struct {
	client *s3.Client
	name   string
}

func openS3(ctx context.Context, name string, o Options) (*s3Bucket, error) {
	load := []func(*config.LoadOptions) error{
		config.WithRegion(o.Region), config.WithDefaultRegion("us-east-1"), config.WithLogger(logging.Nop{}),
		config.WithHTTPClient(awshttp.NewBuildableClient()),
		config.WithSharedConfigProfile(o.Profile),
	}
	if o.CAFile != "" {
		certs, err := os.ReadFile(o.CAFile)
		if err != nil {
			return nil, fmt.Errorf("read the S3 CA file: %w", err)
		}
		load = append(load, config.WithCustomCABundle(bytes.NewReader(certs)))
	}
	if o.CredentialsFile != "" {
		if _, err := os.ReadFile(o.CredentialsFile); err != nil { // the SDK would ignore it
			return nil, fmt.Errorf("read the S3 credentials file: %w", err)
		}
		load = append(load, config.WithSharedCredentialsFiles([]string{o.CredentialsFile}),
			config.WithSharedConfigProfile(cmp.Or(o.Profile, "default")))
	}
	cfg, err := config.LoadDefaultConfig(ctx, load...)
	if err != nil {
		return nil, fmt.Errorf("load the S3 configuration: %w", err)
	}
	cfg.Credentials = explainedCredentials{cfg.Credentials}
	return &s3Bucket{name: name, client: s3.NewFromConfig(cfg, o.configureClient)}, nil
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
	c.Retryer = retry.NewStandard(func(r *retry.StandardOptions) {
		r.MaxAttempts, r.RateLimiter = maxAttempts, ratelimit.None
		r.Backoff = retry.BackoffDelayerFunc(func(attempt int, _ error) (time.Duration, error) {
			return 100 * time.Millisecond << attempt, nil
		})
	})
	if client, ok := c.HTTPClient.(*awshttp.BuildableClient); ok {
		c.HTTPClient = client.WithTransportOptions(func(t *http.Transport) {
			t.DialContext, t.MaxIdleConnsPerHost, t.IdleConnTimeout = dial, deleteWorkers, stallTimeout/2
		}).Freeze()
	}
}

// explainedCredentials says where credentials go when the SDK finds none.
type explainedCredentials struct{ aws.CredentialsProvider }

func (p explainedCredentials) Retrieve(ctx context.Context) (aws.Credentials, error) {
	c, err := p.CredentialsProvider.Retrieve(ctx)
	if err != nil && ctx.Err() == nil {
		err = &credentialsError{err}
	}
	return c, err
}

type credentialsError struct{ cause error }

func (e *credentialsError) Error() string {
	return fmt.Sprintf("no S3 credentials: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or name a credentials file (%v)", e.cause)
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
		response, _ := errors.AsType[*awshttp.ResponseError](err)
		switch code := api.ErrorCode(); {
		case code == "NoSuchKey":
			err = ErrNotFound
		case code == "NoSuchBucket":
			return fmt.Errorf("%s: %w: check its name and the endpoint, or create it", b.URL(), ErrNoBucket)
		case code == "PermanentRedirect" || code == "AuthorizationHeaderMalformed":
			err = fmt.Errorf("check the region: %w", api)
		case code == "XAdminUserNotFound", // versitygw, for an unknown key
			code != "RequestTimeTooSkewed" && response != nil && response.HTTPStatusCode() == http.StatusForbidden:
			err = fmt.Errorf("%w (%s): check the S3 credentials and the bucket's policy", ErrDenied, code)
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
	in := &s3.ListObjectsV2Input{Bucket: &b.name, Prefix: &prefix}
	if after != "" {
		in.StartAfter = &after
	}
	var objects []Object
	for pages := s3.NewListObjectsV2Paginator(b.client, in); pages.HasMorePages(); {
		page, err := pages.NextPage(ctx)
		if err != nil {
			return nil, b.explain("list", prefix, err)
		}
		for _, o := range page.Contents {
			if key := aws.ToString(o.Key); !strings.HasSuffix(key, "/") { // a console's folder marker
				objects = append(objects, Object{key, aws.ToInt64(o.Size), aws.ToTime(o.LastModified)})
			}
		}
	}
	return objects, nil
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
			_, err := b.client.DeleteObject(ctx, &s3.DeleteObjectInput{Bucket: &b.name, Key: &key})
			if err = b.explain("delete", key, err); !errors.Is(err, ErrNotFound) {
				return err
			}
			return nil
		})
	}
	return g.Wait()
}
