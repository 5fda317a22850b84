package store

import (
	"encoding/json"
	"errors"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/process"
)

type formats = map[cluster.NodeID]int

// A state from before 1.0 records a lower CommonFormat, or none.
func TestEarlierStatesAreWrittenInTheOldestFormat(t *testing.T) {
	for recorded := range OldestFormat + 1 {
		r := cluster.ClusterState{CommonFormat: recorded, Nodes: []cluster.Node{{ID: "b"}}}
		var c Record
		if b, err := Encode("test", "1", r); err != nil || json.Unmarshal(b, &c) != nil || c.Format != OldestFormat {
			t.Errorf("recorded format %d: %s, %v", recorded, b, err)
		}
		for _, announced := range []formats{nil, {"b": OldestFormat}} {
			if got, _ := CommonFormat(r, announced); got != OldestFormat {
				t.Errorf("recorded format %d, announced %v: the common format is %d", recorded, announced, got)
			}
		}
	}
}

func TestCheckPeers(t *testing.T) {
	if err := checkPeers(formats{"a": OldestFormat, "b": Format + 1}); err != nil {
		t.Error(err)
	}
	err := checkPeers(formats{"a": Format, "b": 0, "c": OldestFormat - 1})
	if !errors.Is(err, process.ErrRefused) || !strings.Contains(err.Error(), "on b, c is older than 1.0") {
		t.Error(err)
	}
}
