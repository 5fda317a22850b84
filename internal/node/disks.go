package node

import "github.com/holdfast-db/holdfast/internal/node/diskusage"

func (a *agent) newDiskMonitor() *diskusage.Monitor {
	m := &diskusage.Monitor{StateDir: a.c.State, Alarms: a.board, Log: a.log,
		Cloning: func() bool { return a.inst != nil && a.inst.Copying() != nil }}
	if !a.member.Witness {
		m.DataDir = a.c.Postgres.Data
	}
	return m
}

func diskMetrics(_ *agent, l Local, m metrics) {
	for _, v := range l.Disks {
		m.value("disk_size_bytes", "Size of the file system, without the blocks reserved for root.", float64(v.Size), "volume", v.Name)
		m.value("disk_free_bytes", "Space that Postgres can still use.", float64(v.Free), "volume", v.Name)
		if v.DaysUntilFull != nil {
			m.value("disk_until_full_seconds", "Forecast time until the file system is full; absent while usage is not growing.", *v.DaysUntilFull*86400, "volume", v.Name)
		}
	}
}
