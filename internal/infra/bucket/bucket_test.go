package bucket_test

import (
	"bytes"
	"crypto/rand"
	"encoding/pem"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/infra/bucket/buckettest"
	"github.com/holdfast-db/holdfast/internal/testutil/s3test"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

func open(t *testing.T, o bucket.Options) bucket.Bucket {
	t.Helper()
	b, err := bucket.Open(t.Context(), o)
	if err != nil {
		t.Fatal(err)
	}
	return b
}

func tempFile(t *testing.T, data []byte) string {
	name := filepath.Join(t.TempDir(), "file")
	if err := os.WriteFile(name, data, 0o600); err != nil {
		t.Fatal(err)
	}
	return name
}

func requestsFail(t *testing.T, o bucket.Options, want error) {
	t.Helper()
	b := open(t, o)
	_, get := b.Get(t.Context(), "key")
	_, list := b.List(t.Context(), "", "")
	for _, err := range []error{get, list, b.Put(t.Context(), "key", strings.NewReader("x")), b.Delete(t.Context(), "key")} {
		if !errors.Is(err, want) || errors.Is(err, bucket.ErrNotFound) {
			t.Errorf("got %v, want %v", err, want)
		}
	}
}

func TestDirectory(t *testing.T) {
	buckettest.Run(t, open(t, bucket.Options{URL: "file://" + testenv.Memory(t)}))
	requestsFail(t, bucket.Options{URL: "file://" + t.TempDir() + "/unmounted"}, bucket.ErrNoBucket)
}

func TestVersitygw(t *testing.T) { testS3(t, s3test.Start(t)) }

func TestGarage(t *testing.T) {
	testenv.SkipUnlessLong(t)
	testS3(t, s3test.StartGarage(t))
}

func TestCeph(t *testing.T) {
	testenv.SkipUnlessLong(t)
	testS3(t, s3test.StartCeph(t))
}

func testS3(t *testing.T, s *s3test.Server) {
	o := s.Options("some/prefix")
	buckettest.Run(t, open(t, o))
	o.URL = "s3://missing"
	requestsFail(t, o, bucket.ErrNoBucket)
	o = s.Options("")
	o.CredentialsFile = tempFile(t, []byte("[default]\naws_access_key_id="+s3test.AccessKey+"\naws_secret_access_key=wrong\n"))
	requestsFail(t, o, bucket.ErrDenied)
}

// The proxy has a private CA, cuts every download short, and rejects the SDK's
// checksum headers as many stores do.
func TestS3BehindUnreliableTLSProxy(t *testing.T) {
	s := s3test.Start(t)
	backend, _ := url.Parse(s.Endpoint)
	proxy := httputil.NewSingleHostReverseProxy(backend)
	proxy.ModifyResponse = func(r *http.Response) error {
		for name := range r.Request.Header {
			if strings.Contains(name, "Checksum") || name == "X-Amz-Trailer" {
				t.Errorf("%s request has header %s", r.Request.Method, name)
			}
		}
		r.Body = struct {
			io.Reader
			io.Closer
		}{io.LimitReader(r.Body, 1<<20), r.Body}
		return nil
	}
	front := httptest.NewTLSServer(proxy)
	defer front.Close()
	o := s.Options("")
	o.Endpoint, o.CAFile = front.URL, tempFile(t, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: front.Certificate().Raw}))
	b := open(t, o)
	for _, size := range []int{10, 9 << 20} {
		data := make([]byte, size)
		_, _ = rand.Read(data)
		buckettest.Put(t, b, "key", data)
		if !bytes.Equal(buckettest.Get(t, b, "key"), data) {
			t.Errorf("%d bytes came back changed", size)
		}
	}
	if err := b.Delete(t.Context(), "key"); err != nil {
		t.Error(err)
	}
}

// Like Garage, the proxy forgets an upload once it is complete. It loses the first answer to that request.
func TestLostAnswerToACompletedUpload(t *testing.T) {
	s := s3test.Start(t)
	backend, _ := url.Parse(s.Endpoint)
	proxy := httputil.NewSingleHostReverseProxy(backend)
	var completed atomic.Bool
	front := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case r.Method != http.MethodPost || !r.URL.Query().Has("uploadId"):
			proxy.ServeHTTP(w, r)
		case completed.Swap(true):
			http.Error(w, "<Error><Code>NoSuchUpload</Code></Error>", http.StatusNotFound)
		default:
			proxy.ServeHTTP(httptest.NewRecorder(), r)
			panic(http.ErrAbortHandler)
		}
	}))
	defer front.Close()
	o := s.Options("")
	o.Endpoint = front.URL
	b, data := open(t, o), bytes.Repeat([]byte("a"), 9<<20)
	buckettest.Put(t, b, "key", data)
	if err := b.Put(t.Context(), "key", bytes.NewReader(bytes.ToUpper(data))); err == nil {
		t.Error("an upload that was never completed took an older object for its own")
	}
	if !bytes.Equal(buckettest.Get(t, b, "key"), data) {
		t.Error("the object came back changed")
	}
}

func TestInvalidOptions(t *testing.T) {
	for _, o := range []bucket.Options{
		{}, {URL: "backups"}, {URL: "file://relative/path"}, {URL: "s3://"}, {URL: "gs://b"}, {URL: "s3://host:9000/b"}, {URL: "s3://b--usw2-az1--x-s3/pg"},
		{URL: "s3://id:SECRET@b"}, {URL: "s3://id:SECRET/x@b"}, {URL: "s3://b?key=SECRET"}, {URL: "s3://b", Endpoint: "host:9000"},
	} {
		if err := o.Validate(); err == nil || strings.Contains(err.Error(), "SECRET") {
			t.Errorf("%+v: %v", o, err)
		}
	}
}
