package bucket_test

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/pem"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/infra/bucket/buckettest"
	"github.com/holdfast-db/holdfast/internal/testutil/s3test"
)

func testNewBucket(t *testing.T, s *s3test.Server) {
	random := rand.New(rand.NewPCG(1, 2))
	b := open(t, s.Hosted(t, s3test.Behaviour{NewBucket: func(*http.Request) bool { return random.Float64() < 0.3 }}).Options("new"))
	for _, b := range []bucket.Bucket{b, bucket.Once(b)} {
		for i := range 20 {
			data := randomBytes(1)
			if i == 0 {
				data = randomBytes(9 << 20)
			}
			buckettest.Put(t, b, "key", data)
			if err := bucket.Copy(t.Context(), b, "key", "copy"); err != nil {
				t.Fatal(err)
			}
			if err := b.Delete(t.Context(), "key"); err != nil {
				t.Fatal(err)
			}
			if got := buckettest.Keys(t, b, ""); len(got) != 1 || !bytes.Equal(buckettest.Get(t, b, "copy"), data) {
				t.Fatalf("listed %v", got)
			}
		}
	}
}

// answering returns the options of a store that gives one answer to every request.
func answering(t *testing.T, status int, body string) (bucket.Options, *atomic.Int32) {
	requests := new(atomic.Int32)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		requests.Add(1)
		http.Error(w, body, status)
	}))
	t.Cleanup(server.Close)
	return optionsFor(t, server), requests
}

func optionsFor(t *testing.T, server *httptest.Server) bucket.Options {
	keys := tempFile(t, []byte("[default]\naws_access_key_id=test\naws_secret_access_key=test\n"))
	return bucket.Options{URL: "s3://backups", Endpoint: server.URL, Region: s3test.Region, CredentialsFile: keys}
}

func TestLastingRefusals(t *testing.T) {
	for _, c := range []struct {
		status        int
		code, message string
		want          error
		text          string
		repeated      bool
	}{
		{http.StatusForbidden, "AccessDenied", "", bucket.ErrDenied, "Hetzner", true},
		{http.StatusNotFound, "NoSuchBucket", "", bucket.ErrNoBucket, "Hetzner", true},
		{http.StatusForbidden, "InvalidAccessKeyId", "", bucket.ErrDenied, "Hetzner", false},
		{http.StatusForbidden, "AccessDenied", "Access Denied", bucket.ErrDenied, "check the S3 credentials", false},
		{http.StatusUnauthorized, "Unauthorized", "Unauthorized", bucket.ErrDenied, "check the S3 credentials", false}, // Cloudflare R2
	} {
		t.Run(c.code, func(t *testing.T) {
			t.Parallel()
			o, requests := answering(t, c.status, fmt.Sprintf("<Error><Code>%s</Code><Message>%s</Message></Error>", c.code, c.message))
			ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
			defer cancel()
			_, err := open(t, o).List(bucket.WaitOutOutages(ctx, time.Hour, func(bucket.Outage) {}), "", "")
			if !errors.Is(err, c.want) || !strings.Contains(err.Error(), c.text) || requests.Load() > 1 != c.repeated {
				t.Errorf("after %d requests: %v", requests.Load(), err)
			}
		})
	}
}

// A write that is cut off may have taken effect, so it must not pass for a refused one.
func TestDeadlineAmongRefusals(t *testing.T) {
	o, _ := answering(t, http.StatusForbidden, "<Error><Code>AccessDenied</Code></Error>")
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	err := bucket.Once(open(t, o)).Put(ctx, "key", strings.NewReader("x"))
	if !errors.Is(err, context.DeadlineExceeded) || errors.Is(err, bucket.ErrDenied) || !strings.Contains(err.Error(), "AccessDenied") {
		t.Error(err)
	}
}

// Over HTTP/2, every retry would use the connection that has stopped answering.
func TestOnlyHTTP1(t *testing.T) {
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		if r.Proto != "HTTP/1.1" {
			t.Errorf("the request used %s", r.Proto)
		}
	}))
	server.EnableHTTP2, server.TLS = true, &tls.Config{NextProtos: []string{"h2", "http/1.1"}}
	server.StartTLS()
	defer server.Close()
	o := optionsFor(t, server)
	o.CAFile = tempFile(t, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw}))
	buckettest.Put(t, open(t, o), "key", nil)
	buckettest.Put(t, bucket.Once(open(t, o)), "key", nil)
}
