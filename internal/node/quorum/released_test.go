package quorum

import (
	"reflect"
	"testing"

	"github.com/holdfast-db/holdfast/internal/testutil/released"
)

func TestReleasedFields(t *testing.T) {
	var s released.Schema
	s.Add("snapshot", reflect.TypeFor[saved]())
	s.Add("request", reflect.TypeFor[request]())
	s.Add("response", reflect.TypeFor[response]())
	released.Keeps(t, "fields/quorum.txt", s.Fields)
	if len(s.Untagged) > 0 {
		t.Errorf("stored or sent without a JSON tag: %v", s.Untagged)
	}
	if askPropose != 1 || askRead != 2 || askTerm != 3 {
		t.Error("the numbers of released requests changed")
	}
}
