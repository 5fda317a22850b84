package bucket_test

import (
	"bytes"
	"crypto/rand"
	"errors"
	"io"
	"net/http"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/infra/bucket/buckettest"
	"github.com/holdfast-db/holdfast/internal/testutil/s3test"
)

func TestHostedStores(t *testing.T) {
	s := s3test.Start(t)
	for name, test := range map[string]func(*testing.T, *s3test.Server){
		"rewritten Accept-Encoding": testRewrittenHeader, "expired token": testExpiredToken,
		"throttled upload": testThrottledUpload, "interrupted download": testInterruptedDownload, "endless outage": testEndlessOutage,
		"load shedding": testLoadShedding, "another region": testOtherRegion, "rotated key": testRotatedKey, "quota": testQuota,
		"new bucket": testNewBucket,
	} {
		t.Run(name, func(t *testing.T) { t.Parallel(); test(t, s) })
	}
}

func testRewrittenHeader(t *testing.T, s *s3test.Server) {
	b := open(t, s.Hosted(t, s3test.Behaviour{RewriteAcceptEncoding: true}).Options("gcs"))
	buckettest.Put(t, b, "key", []byte("x"))
	if got := buckettest.Keys(t, b, ""); len(got) != 1 || string(buckettest.Get(t, b, "key")) != "x" {
		t.Errorf("listed %v", got)
	}
}

func testExpiredToken(t *testing.T, s *s3test.Server) {
	keys := "[default]\naws_access_key_id=" + s3test.AccessKey + "\naws_secret_access_key=" + s3test.SecretKey + "\n"
	o := s.Hosted(t, s3test.Behaviour{ExpiredToken: "old"}).Options("token")
	o.CredentialsFile = tempFile(t, []byte(keys+"aws_session_token=old\n"))
	b := open(t, o)
	if err := os.WriteFile(o.CredentialsFile, []byte(keys), 0o600); err != nil {
		t.Fatal(err)
	}
	buckettest.Put(t, b, "key", nil)
}

func testRotatedKey(t *testing.T, s *s3test.Server) {
	for _, old := range []string{"revoked\naws_secret_access_key=old", s3test.AccessKey + "\naws_secret_access_key=old"} {
		o := s.Options("rotated")
		o.CredentialsFile = tempFile(t, []byte("[default]\naws_access_key_id="+old+"\n"))
		b := open(t, o)
		write := func(text string) {
			if err := os.WriteFile(o.CredentialsFile, []byte(text), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		write("") // an editor is rewriting it
		if _, err := b.List(t.Context(), "", ""); !errors.Is(err, bucket.ErrDenied) {
			t.Errorf("with the old key: %v", err)
		}
		write("[default]\naws_access_key_id=" + s3test.AccessKey + "\naws_secret_access_key=" + s3test.SecretKey + "\n")
		var uploads sync.WaitGroup
		for _, key := range []string{"a", "b", "c", "d"} {
			uploads.Go(func() {
				if err := b.Put(t.Context(), key, strings.NewReader(key)); err != nil {
					t.Errorf("with the new key: %v", err)
				}
			})
		}
		uploads.Wait()
	}
}

func testQuota(t *testing.T, s *s3test.Server) {
	var requests atomic.Int32
	b := open(t, s.Hosted(t, s3test.Behaviour{Refuse: func(*http.Request) bool { return requests.Add(1) > 0 }}).Options("quota"))
	err := b.Put(t.Context(), "key", strings.NewReader("x"))
	if !errors.Is(err, bucket.ErrDenied) || !strings.Contains(err.Error(), "injected by the test") || requests.Load() != 1 {
		t.Errorf("after %d requests: %v; want one, and the store's message", requests.Load(), err)
	}
}

func testLoadShedding(t *testing.T, s *s3test.Server) {
	requests := 0
	h := s.Hosted(t, s3test.Behaviour{ShedLoad: func(*http.Request) bool { requests++; return requests%2 == 1 }})
	b := open(t, h.Options("shed"))
	buckettest.Put(t, b, "key", []byte("x"))

	h.Change(func(b *s3test.Behaviour) { b.ShedLoad = func(*http.Request) bool { return true } })
	ctx := bucket.WaitOutOutages(t.Context(), time.Minute, func(bucket.Outage) { h.Change(func(b *s3test.Behaviour) { b.ShedLoad = nil }) })
	if objects, err := b.List(ctx, "", ""); err != nil || len(objects) != 1 {
		t.Errorf("listed %v: %v", objects, err)
	}
}

func testOtherRegion(t *testing.T, s *s3test.Server) {
	b := open(t, s.Hosted(t, s3test.Behaviour{OtherRegion: true}).Options("region"))
	buckettest.Put(t, b, "key", []byte("x"))
	if got := buckettest.Keys(t, b, ""); len(got) != 1 || string(buckettest.Get(t, b, "key")) != "x" {
		t.Errorf("listed %v", got)
	}
}

func randomBytes(n int) []byte {
	data := make([]byte, n)
	_, _ = rand.Read(data)
	return data
}

func testThrottledUpload(t *testing.T, s *s3test.Server) {
	h := s.Hosted(t, s3test.Behaviour{SlowDown: func(r *http.Request) bool { return r.URL.Query().Get("partNumber") == "2" }})
	ctx := bucket.WaitOutOutages(t.Context(), time.Minute, func(bucket.Outage) { h.Change(func(b *s3test.Behaviour) { b.SlowDown = nil }) })
	b, data := open(t, h.Options("upload")), randomBytes(9<<20)
	if err := b.Put(ctx, "key", bytes.NewBuffer(data)); err != nil || !bytes.Equal(buckettest.Get(t, b, "key"), data) {
		t.Errorf("the object differs: %v", err)
	}
}

func testInterruptedDownload(t *testing.T, s *s3test.Server) {
	h, data, waited := s.Hosted(t, s3test.Behaviour{}), randomBytes(32<<20), false
	b := open(t, h.Options("download"))
	buckettest.Put(t, b, "key", data)
	body, err := b.Get(bucket.WaitOutOutages(t.Context(), time.Minute, func(bucket.Outage) {
		waited = true
		h.Change(func(b *s3test.Behaviour) { b.Down = false })
	}), "key")
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = body.Close() }()
	first, _ := io.ReadAll(io.LimitReader(body, 12<<20))
	h.Change(func(b *s3test.Behaviour) { b.Down = true })
	rest, err := io.ReadAll(body)
	if err != nil || !waited || !bytes.Equal(append(first, rest...), data) || h.Sent() >= int64(len(data)+len(first)) {
		t.Errorf("%v; waited: %t; %d bytes sent for %d", err, waited, h.Sent(), len(data))
	}
}

func testEndlessOutage(t *testing.T, s *s3test.Server) {
	h := s.Hosted(t, s3test.Behaviour{})
	b := open(t, h.Options("endless"))
	ctx := bucket.WaitOutOutages(t.Context(), time.Hour, func(o bucket.Outage) { t.Errorf("waiting for %v", o.Cause) })
	if _, err := b.Get(ctx, "absent"); !errors.Is(err, bucket.ErrNotFound) {
		t.Error(err)
	}
	h.Change(func(b *s3test.Behaviour) { b.SlowDown = func(*http.Request) bool { return true } })
	_, err := b.List(bucket.WaitOutOutages(t.Context(), time.Second, func(bucket.Outage) {}), "", "")
	if err == nil || !strings.Contains(err.Error(), "SlowDown") || !strings.Contains(err.Error(), "gave up after") {
		t.Error(err)
	}
}

func TestDirectoryThatComesBack(t *testing.T) {
	dir := t.TempDir() + "/share"
	if err := os.Mkdir(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	b := open(t, bucket.Options{URL: "file://" + dir})
	buckettest.Put(t, b, "key", nil)
	ctx := bucket.WaitOutOutages(t.Context(), time.Minute, func(bucket.Outage) { _ = os.Rename(dir+".away", dir) })
	for range 2 {
		if objects, err := b.List(ctx, "", ""); len(objects) != 1 {
			t.Errorf("listed %v, %v", objects, err)
		}
		_ = os.Rename(dir, dir+".away")
	}
}
