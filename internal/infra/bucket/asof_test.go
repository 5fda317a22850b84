package bucket_test

import (
	"errors"
	"fmt"
	"io"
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
