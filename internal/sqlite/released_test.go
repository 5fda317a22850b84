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
	retired := []string{
		// Only running hosts of 1.0 used these, for a lease from the standbys.
		"promise-request.member string", "promise-request.epoch uint64", "promise-request.nonce string", "promise-request.mac[] uint8",
		"heartbeat.promises.primary string", "heartbeat.promises.roster[] string", "report.address string",
		// It kept a primary from a longer lease. Without a record of "lone", a primary always has the usual one.
		"state.short_lease uint64",
	}
	states := released.Values("heartbeat.state", replica.Starting, replica.Running, replica.Stopping, replica.Stopped)
	released.Keeps(t, "fields/sqlite.txt", slices.Concat(s.Fields, states, retired))
}
