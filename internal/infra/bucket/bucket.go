// Package bucket stores objects in a directory or in S3-compatible storage.
//
// It relies only on what every store provides: an atomic PUT, and reads and
// listings that reflect completed writes. It uses no conditional requests.
package bucket

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/url"
	"path"
	"strings"
	"time"
)

// Bucket is a set of objects. Keys are slash-separated relative paths.
// Implementations are safe for concurrent use.
type Bucket interface {
	// Put stores body durably and replaces any object with that key. Readers
	// never see part of an object. Memory use does not grow with its size.
	Put(ctx context.Context, key string, body io.Reader) error
	// Get opens an object. It returns ErrNotFound only if the store says that
	// the key does not exist, never for a failed request.
	Get(ctx context.Context, key string) (io.ReadCloser, error)
	// List returns, in key order, the objects whose keys start with prefix and
	// sort after the key after. Both may be empty.
	List(ctx context.Context, prefix, after string) ([]Object, error)
	// ListFirst returns the first n objects of List. Fewer mean that there are no more.
	ListFirst(ctx context.Context, prefix, after string, n int) ([]Object, error)
	// Delete removes objects in no particular order. Missing keys are ignored.
	Delete(ctx context.Context, keys ...string) error
	// URL names the bucket in messages. It contains no credentials.
	URL() string
}

// Object is an entry of a listing.
type Object struct {
	Key      string
	Size     int64
	Modified time.Time
}

// Errors that callers tell apart with errors.Is.
var (
	ErrNotFound = errors.New("object not found")
	ErrNoBucket = errors.New("bucket does not exist")
	ErrDenied   = errors.New("access denied")
)

// Options locates a bucket. Configuration files and flags both fill it.
// All fields but URL apply to S3 only.
type Options struct {
	URL             string `yaml:"url"`                        // file:///path or s3://bucket/prefix
	Endpoint        string `yaml:"endpoint,omitempty"`         // default: AWS_ENDPOINT_URL, then AWS
	Region          string `yaml:"region,omitempty"`           // default: AWS_REGION, the profile, then us-east-1
	PathStyle       *bool  `yaml:"path_style,omitempty"`       // default: true with a custom endpoint
	CAFile          string `yaml:"ca_file,omitempty"`          // PEM certificates to trust instead of the system's
	CredentialsFile string `yaml:"credentials_file,omitempty"` // in the format of ~/.aws/credentials; overrides the environment
	Profile         string `yaml:"profile,omitempty"`
}

// Validate checks the options without any I/O.
func (o Options) Validate() error {
	_, err := o.parse()
	return err
}

func (o Options) parse() (*url.URL, error) {
	const forms = "use file:///absolute/path or s3://bucket/prefix"
	u, err := url.Parse(o.URL)
	switch {
	case err != nil: // not quoted: it may contain a secret
		return nil, errors.New("invalid bucket URL: " + forms)
	case u.User != nil || strings.ContainsAny(o.URL, "?#"):
		return nil, errors.New("a bucket URL cannot contain credentials or parameters: " + forms)
	case u.Scheme == "file" && u.Host == "" && path.IsAbs(u.Path):
	case u.Scheme == "s3" && u.Port() != "":
		return nil, fmt.Errorf("bucket URL %q names a server: use s3://bucket/prefix and set the endpoint separately", o.URL)
	case u.Scheme == "s3" && strings.HasSuffix(u.Host, "--x-s3"):
		return nil, fmt.Errorf("%s is an S3 directory bucket, which does not list keys in order: use a general purpose bucket", u.Host)
	case u.Scheme == "s3" && u.Host != "":
	default:
		return nil, fmt.Errorf("invalid bucket URL %q: %s", o.URL, forms)
	}
	u.Path = path.Clean("/" + u.Path)
	if o.Endpoint != "" {
		e, err := url.Parse(o.Endpoint)
		if err != nil || e.Host == "" || e.User != nil || e.Scheme != "http" && e.Scheme != "https" {
			return nil, errors.New("invalid S3 endpoint: use https://host or https://host:port")
		}
	}
	return u, nil
}

// Split removes the last element from the URL's path and returns it as name.
// The name is empty if the URL has no path.
func (o Options) Split() (parent Options, name string, err error) {
	u, err := o.parse()
	if err != nil {
		return o, "", err
	}
	u.Path, name = path.Split(u.Path)
	o.URL = u.String()
	return o, name, nil
}

// Open returns the bucket that o names. It sends no request.
func Open(ctx context.Context, o Options) (Bucket, error) {
	u, err := o.parse()
	if err != nil {
		return nil, err
	}
	if u.Scheme == "file" {
		return directory(u.Path), nil
	}
	b, err := openS3(ctx, u.Host, o)
	if err != nil {
		return nil, err
	}
	return Sub(b, u.Path), nil
}

// Directory returns the path of a file:// bucket, or "" for any other. Put
// never creates that directory, so that an unmounted volume is an error.
func (o Options) Directory() string {
	if u, err := o.parse(); err == nil && u.Scheme == "file" {
		return u.Path
	}
	return ""
}

func checkKeys(keys ...string) error {
	for _, key := range keys {
		if key == "." || !fs.ValidPath(key) {
			return fmt.Errorf("invalid object key %q", key)
		}
	}
	return nil
}
