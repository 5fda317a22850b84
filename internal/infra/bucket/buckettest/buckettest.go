// Package buckettest is the conformance suite for implementations of
// bucket.Bucket, and a wrapper that injects faults into one.
package buckettest

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"
	"testing/iotest"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/holdfast-db/holdfast/internal/infra/bucket"
)

// Run checks the contract of bucket.Bucket on an empty bucket.
func Run(t *testing.T, b bucket.Bucket) {
	for name, test := range map[string]func(*testing.T, bucket.Bucket){
		"round-trip": roundTrip, "failed-put": failedPut, "list": list, "many": many, "delete": remove, "invalid-keys": invalidKeys,
	} {
		t.Run(name, func(t *testing.T) { test(t, bucket.Sub(b, name)) })
	}
}

// Put stores an object or fails the test.
func Put(t testing.TB, b bucket.Bucket, key string, data []byte) {
	t.Helper()
	if err := b.Put(context.Background(), key, bytes.NewReader(data)); err != nil {
		t.Fatal(err)
	}
}

// Get returns an object or fails the test.
func Get(t testing.TB, b bucket.Bucket, key string) []byte {
	t.Helper()
	body, err := b.Get(t.Context(), key)
	if err != nil {
		t.Fatal(err)
	}
	data, err := io.ReadAll(body)
	if err = errors.Join(err, body.Close()); err != nil {
		t.Fatal(err)
	}
	return data
}

// Keys lists the keys under prefix or fails the test.
func Keys(t testing.TB, b bucket.Bucket, prefix string) (keys []string) {
	t.Helper()
	objects, err := b.List(t.Context(), prefix, "")
	if err != nil {
		t.Fatal(err)
	}
	for _, o := range objects {
		keys = append(keys, o.Key)
	}
	return keys
}

func roundTrip(t *testing.T, b bucket.Bucket) {
	const key = "a b/ü+%20&.gz"
	for _, size := range []int{1, 8 << 20, 48<<20 + 1, 0} {
		data := make([]byte, size)
		_, _ = rand.Read(data)
		Put(t, b, key, data)
		if !bytes.Equal(Get(t, b, key), data) {
			t.Errorf("an object of %d bytes came back changed", size)
		}
		got, err := b.List(t.Context(), "", "")
		if err != nil || len(got) != 1 || got[0].Key != key || got[0].Size != int64(size) || time.Since(got[0].Modified).Abs() > time.Hour {
			t.Errorf("listing after a put of %d bytes: %v, %v", size, got, err)
		}
	}
}

func failedPut(t *testing.T, b bucket.Bucket) {
	Put(t, b, "key", []byte("old"))
	for _, size := range []int{10, 9 << 20} {
		body := io.MultiReader(bytes.NewReader(make([]byte, size)), iotest.ErrReader(io.ErrUnexpectedEOF))
		if err := b.Put(t.Context(), "key", body); !errors.Is(err, io.ErrUnexpectedEOF) {
			t.Errorf("body fails after %d bytes: got %v", size, err)
		}
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if err := b.Put(ctx, "key", strings.NewReader("new")); !errors.Is(err, context.Canceled) {
		t.Errorf("cancelled put: got %v", err)
	}
	if string(Get(t, b, "key")) != "old" || len(Keys(t, b, "")) != 1 {
		t.Error("a failed put changed the bucket")
	}
}

func list(t *testing.T, b bucket.Bucket) {
	for _, key := range []string{"b", "a/2", "a.x", "a/1/z", "a0/1"} {
		Put(t, b, key, nil)
	}
	for _, c := range []struct{ prefix, after, want string }{
		{"", "", "a.x a/1/z a/2 a0/1 b"}, {"a", "", "a.x a/1/z a/2 a0/1"}, {"a/", "", "a/1/z a/2"},
		{"", "a/2", "a0/1 b"}, {"a/", "a/1/y", "a/1/z a/2"}, {"b", "", "b"}, {"none/", "", ""},
	} {
		objects, err := b.List(t.Context(), c.prefix, c.after)
		var got []string
		for _, o := range objects {
			got = append(got, o.Key)
		}
		if err != nil || strings.Join(got, " ") != c.want {
			t.Errorf("List(%q, %q) = %v, %v; want %s", c.prefix, c.after, got, err, c.want)
		}
		first, err := b.ListFirst(t.Context(), c.prefix, c.after, 2)
		if err != nil || !slices.EqualFunc(first, objects[:min(2, len(objects))], func(a, b bucket.Object) bool { return a.Key == b.Key }) {
			t.Errorf("ListFirst(%q, %q, 2) = %v, %v", c.prefix, c.after, first, err)
		}
	}
}

// many writes more than one page of a listing, concurrently.
func many(t *testing.T, b bucket.Bucket) {
	var g errgroup.Group
	g.SetLimit(8)
	keys := make([]string, 1005)
	for i := range keys {
		keys[i] = fmt.Sprintf("%02d/%04d", i/100, i)
		g.Go(func() error { return b.Put(t.Context(), keys[i], strings.NewReader("x")) })
	}
	if err := g.Wait(); err != nil {
		t.Fatal(err)
	}
	if got := Keys(t, b, ""); !slices.Equal(got, keys) {
		t.Errorf("listed %d keys, want %d in order", len(got), len(keys))
	}
}

func remove(t *testing.T, b bucket.Bucket) {
	Put(t, b, "dir/gone", nil)
	Put(t, b, "kept", nil)
	if err := b.Delete(t.Context(), "dir/gone", "never/there"); err != nil {
		t.Fatal(err)
	}
	if _, err := b.Get(t.Context(), "dir/gone"); !errors.Is(err, bucket.ErrNotFound) {
		t.Errorf("get after delete: %v", err)
	}
	if got := Keys(t, b, ""); !slices.Equal(got, []string{"kept"}) {
		t.Errorf("left: %v", got)
	}
}

func invalidKeys(t *testing.T, b bucket.Bucket) {
	for _, key := range []string{"", "../x", "/x", "a//b", "a/"} {
		_, err := b.Get(t.Context(), key)
		if err == nil || errors.Is(err, bucket.ErrNotFound) || b.Put(t.Context(), key, strings.NewReader("")) == nil || b.Delete(t.Context(), key) == nil {
			t.Errorf("key %q was accepted", key)
		}
	}
}
