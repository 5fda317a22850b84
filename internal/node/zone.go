package node

import (
	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/alarm"
	"github.com/holdfast-db/holdfast/internal/node/api"
)

var alarmZoneDegraded = alarm.Define("zone-degraded")

func (l *eventLoop) checkZones(v cluster.View) {
	text := ""
	if api.CrossZoneOf(v.ClusterState, v.Open, false) == api.CrossZoneDegraded {
		text = "no synchronous standby in another zone: new commits would not survive the loss of the primary's zone"
	}
	l.board.Set(alarmZoneDegraded, text)
}

func zoneMetrics(_ *reporter, l api.Local, m metrics) {
	m.flag("cross_zone_commits", "1 if commits wait for a standby outside the primary's zone.", l.ClusterState.CommitsLeaveZone())
}
