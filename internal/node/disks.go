package node

import (
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/diskusage"
	"github.com/holdfast-db/holdfast/internal/node/instance"
)

func newDiskMonitor(p *process, inst *instance.Instance) *diskusage.Monitor {
	m := &diskusage.Monitor{StateDir: p.c.State, Alarms: p.board, Log: p.log,
		Cloning: func() bool { return inst != nil && inst.Copying() != nil }}
	if !p.member.Witness {
		m.DataDir = p.c.Postgres.Data
		m.MeasureSavedWAL = func() (d diskusage.Directory) {
			d.Path, d.Bytes = inst.SavedWAL()
			return d
		}
	}
	return m
}

func diskMetrics(_ *reporter, l api.Local, m metrics) {
	for _, v := range l.Disks {
		m.value("disk_size_bytes", "Size of the file system, without the blocks reserved for root.", float64(v.Size), "volume", v.Name)
		m.value("disk_free_bytes", "Space that Postgres can still use.", float64(v.Free), "volume", v.Name)
		if v.DaysUntilFull != nil {
			m.value("disk_until_full_seconds", "Forecast time until the file system is full; absent while usage is not growing.", *v.DaysUntilFull*86400, "volume", v.Name)
		}
	}
}
