package bucket

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/s3"
)

// DeletionGrace is how long a deleted object stays in a view of the past. Emptying a bucket takes
// time, and a view from the middle of that must not lack the objects that went first.
const DeletionGrace = time.Hour

// ErrPast is the error of a write to a bucket from OpenAsOf.
var ErrPast = errors.New("a bucket's past cannot be changed")

// past is a versioned bucket as it was at one time. It never changes, so listings are kept.
type past struct {
	store *s3Bucket
	at    time.Time

	mu     sync.Mutex
	listed map[string]map[string]version // by prefix and key
}

// OpenAsOf returns a versioned bucket as it was at a time, for reading only. See DeletionGrace.
func OpenAsOf(ctx context.Context, o Options, at time.Time) (Bucket, error) {
	b, err := Open(ctx, o)
	if err != nil {
		return nil, err
	}
	whole, dir := root(b)
	store, ok := whole.(*s3Bucket)
	if !ok {
		return nil, errors.New("a directory keeps no old versions: name a bucket with versioning, or a snapshot of that directory")
	}
	return Sub(&past{store: store, at: at, listed: map[string]map[string]version{}}, dir), nil
}

// version is the newest entry of one key up to some time.
type version struct {
	Object
	id      string
	deleted time.Time // zero unless a delete marker follows it
}

func (p *past) URL() string                                  { return p.store.URL() }
func (p *past) Put(context.Context, string, io.Reader) error { return ErrPast }
func (p *past) Delete(context.Context, ...string) error      { return ErrPast }

func (p *past) Get(ctx context.Context, key string) (io.ReadCloser, error) {
	versions, err := p.under(ctx, key)
	if err != nil {
		return nil, err
	}
	v, found := versions[key]
	if !found {
		return nil, p.store.explain("read", key, ErrNotFound)
	}
	return p.store.getVersion(ctx, key, &v.id)
}

func (p *past) List(ctx context.Context, prefix, after string) (objects []Object, err error) {
	versions, err := p.under(ctx, prefix)
	for _, key := range slices.Sorted(maps.Keys(versions)) {
		if strings.HasPrefix(key, prefix) && key > after && !strings.HasSuffix(key, "/") {
			objects = append(objects, versions[key].Object)
		}
	}
	return objects, err
}

func (p *past) ListFirst(ctx context.Context, prefix, after string, n int) ([]Object, error) {
	objects, err := p.List(ctx, prefix, after)
	return objects[:min(n, len(objects))], err
}

// under returns at least the objects whose keys start with prefix.
func (p *past) under(ctx context.Context, prefix string) (map[string]version, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for n := range len(prefix) + 1 {
		if versions, found := p.listed[prefix[:n]]; found {
			return versions, nil
		}
	}
	versions, err := p.store.versionsAt(ctx, prefix, p.at, p.at.Add(-DeletionGrace))
	if err == nil {
		p.listed[prefix] = versions
	}
	return versions, err
}

// versionsAt returns each key's newest version up to at, unless that was deleted before horizon.
// Its memory follows the result, not the number of old versions.
func (b *s3Bucket) versionsAt(ctx context.Context, prefix string, at, horizon time.Time) (map[string]version, error) {
	result, open := map[string]version{}, map[string]version{}
	last := "" // the highest key so far. NextKeyMarker is opaque.
	pages := s3.NewListObjectVersionsPaginator(b.client, &s3.ListObjectVersionsInput{Bucket: &b.name, Prefix: &prefix})
	for pages.HasMorePages() {
		page, err := send(ctx, b, "list the versions in", prefix, func() (*s3.ListObjectVersionsOutput, error) { return pages.NextPage(ctx) })
		if err != nil {
			return nil, fmt.Errorf("%w. Reading old versions needs s3:ListBucketVersions and s3:GetObjectVersion", err)
		}
		for _, e := range page.Versions { // newest first, which decides within one second
			key, modified := aws.ToString(e.Key), aws.ToTime(e.LastModified)
			last = max(last, key)
			if v := open[key]; !modified.After(at) && (v.Key == "" || modified.After(v.Modified)) {
				open[key] = version{Object{key, aws.ToInt64(e.Size), modified}, aws.ToString(e.VersionId), v.deleted}
			}
		}
		for _, e := range page.DeleteMarkers {
			key, deleted := aws.ToString(e.Key), aws.ToTime(e.LastModified)
			last = max(last, key)
			if v := open[key]; !deleted.After(at) && deleted.After(v.deleted) {
				v.deleted = deleted
				open[key] = v
			}
		}
		for key, v := range open {
			if pages.HasMorePages() && key == last {
				continue // the next page may have more of its entries
			}
			delete(open, key)
			if v.deleted.Before(v.Modified) { // it was written again. Within one second, the deletion is the later one.
				v.deleted = time.Time{}
			}
			if v.Key != "" && (v.deleted.IsZero() || v.deleted.After(horizon)) {
				result[key] = v
			}
		}
	}
	return result, nil
}

// DeletedAt returns when an object was deleted, or zero if the bucket has no old version of it.
// b must come from Open or Sub.
func DeletedAt(ctx context.Context, b Bucket, key string) (time.Time, error) {
	whole, dir := root(b)
	store, ok := whole.(*s3Bucket)
	if !ok {
		return time.Time{}, nil
	}
	versions, err := store.versionsAt(ctx, dir+key, time.Now().Add(DeletionGrace), time.Time{})
	return versions[dir+key].deleted, err
}
