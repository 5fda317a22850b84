package bucket_test

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/testutil/s3test"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

func TestAsOfOnCeph(t *testing.T) {
	testenv.SkipUnlessLong(t) // versitygw gives old versions the wrong times
	ctx, options := t.Context(), s3test.StartCeph(t).Options("pg")
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	b, err := bucket.Open(ctx, options)
	must(err)
	put := func(key, text string) { must(b.Put(ctx, key, strings.NewReader(text))) }
	for i := range 1010 { // so that one key's versions fill more than a page
		put("busy", fmt.Sprint(i))
	}
	put("deleted", "old")
	put("overwritten", "old")
	then := time.Now().Add(time.Second).Truncate(time.Second) // stores keep whole seconds
	time.Sleep(time.Until(then.Add(time.Second)))
	put("overwritten", "new")
	put("later", "new")
	must(b.Delete(ctx, "deleted", "busy"))

	for at, want := range map[time.Time]string{
		then.Add(-time.Hour):               "",
		then:                               "busy=1009 deleted=old overwritten=old ",
		then.Add(time.Minute):              "busy=1009 deleted=old later=new overwritten=new ",
		then.Add(2 * bucket.DeletionGrace): "later=new overwritten=new ",
	} {
		past, err := bucket.OpenAsOf(ctx, options, at)
		must(err)
		if _, err := past.Get(ctx, "delete"); !errors.Is(err, bucket.ErrNotFound) {
			t.Errorf("a key that never existed: %v", err)
		}
		objects, err := past.List(ctx, "", "")
		must(err)
		got := ""
		for _, o := range objects {
			body, err := past.Get(ctx, o.Key)
			must(err)
			text, err := io.ReadAll(body)
			must(errors.Join(err, body.Close()))
			got += o.Key + "=" + string(text) + " "
		}
		if got != want {
			t.Errorf("%s after the first writes: %q, want %q", at.Sub(then), got, want)
		}
		if err := past.Delete(ctx, "later"); !errors.Is(err, bucket.ErrPast) {
			t.Errorf("a deletion in the past: %v", err)
		}
	}
}

// A store may put anything into NextKeyMarker. MinIO appends to the key.
func TestAsOfWithOpaqueMarkers(t *testing.T) {
	const pageSize, versions = 2, 5
	keys, newest := []string{"a", "b", "c"}, time.Now().Add(-time.Minute).UTC()
	for _, suffix := range []string{"", "[minio_cache:v2,return:]"} {
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if !r.URL.Query().Has("versions") {
				fmt.Fprint(w, r.URL.Query().Get("versionId"))
				return
			}
			first, _ := strconv.Atoi(r.URL.Query().Get("version-id-marker"))
			next := min(first+pageSize, versions*len(keys))
			fmt.Fprintf(w, "<ListVersionsResult><IsTruncated>%t</IsTruncated><NextKeyMarker>%s</NextKeyMarker><NextVersionIdMarker>%d</NextVersionIdMarker>",
				next < versions*len(keys), keys[(next-1)/versions]+suffix, next)
			for i := first; i < next; i++ {
				age := time.Duration(i%versions) * time.Second
				fmt.Fprintf(w, "<Version><Key>%s</Key><VersionId>%s</VersionId><LastModified>%s</LastModified></Version>", keys[i/versions], age, newest.Add(-age).Format(time.RFC3339))
			}
			fmt.Fprint(w, "</ListVersionsResult>")
		}))
		t.Cleanup(server.Close)
		past, err := bucket.OpenAsOf(t.Context(), optionsFor(t, server), time.Now())
		if err != nil {
			t.Fatal(err)
		}
		for _, key := range keys {
			body, err := past.Get(t.Context(), key)
			if err != nil {
				t.Fatal(err)
			}
			age, err := io.ReadAll(body)
			if err := errors.Join(err, body.Close()); err != nil || string(age) != "0s" {
				t.Errorf("with the suffix %q, %s is %s older than its newest version: %v", suffix, key, age, err)
			}
		}
	}
}
