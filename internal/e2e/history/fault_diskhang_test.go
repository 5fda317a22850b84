package history

import "github.com/holdfast-db/holdfast/internal/lab/place"

var _ = register(operation{name: "disk-hang", kind: fault, anyRelease: true, run: func(a *act) func() {
	disk := a.on.Host.(place.DiskController)
	must(disk.SetDisk(a.ctx, map[string]string{"hang": "true"}))
	return func() { must(disk.SetDisk(a.ctx, map[string]string{"hang": "false"})) }
}})
