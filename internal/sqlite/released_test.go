package sqlite

import (
	"reflect"
	"slices"
	"testing"

	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sqlite/standby"
	"github.com/holdfast-db/holdfast/internal/sqlite/statedir"
	"github.com/holdfast-db/holdfast/internal/testutil/released"
)

func TestReleasedFields(t *testing.T) {
	var s released.Schema
	s.Add("state", reflect.TypeFor[statedir.State]())
	s.Add("epoch", reflect.TypeFor[replica.Epoch]())
	s.Add("heartbeat", reflect.TypeFor[replica.Heartbeat]())
	s.Add("promotion-request", reflect.TypeFor[standby.Request]())
	s.Add("promotion-reply", reflect.TypeFor[standby.Reply]())
	s.Add("report", reflect.TypeFor[replica.Report]())
	s.Add("notifier", reflect.TypeFor[replica.Notifier]())
	s.Add("standby", reflect.TypeFor[replica.Standby]())
	// Nothing stored this request. A primary of 1.0 that gets no answer to it needs the bucket for its lease.
	retired := []string{"promise-request.member string", "promise-request.epoch uint64", "promise-request.nonce string", "promise-request.mac[] uint8"}
	states := released.Values("heartbeat.state", replica.Starting, replica.Running, replica.Stopping, replica.Stopped)
	released.Keeps(t, "fields/sqlite.txt", slices.Concat(s.Fields, states, retired))
}
