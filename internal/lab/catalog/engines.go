package catalog

import (
	"github.com/holdfast-db/holdfast/internal/lab/driver"
	pgdriver "github.com/holdfast-db/holdfast/internal/lab/driver/pg"
	"github.com/holdfast-db/holdfast/internal/lab/driver/rqlite"
	sqlitedriver "github.com/holdfast-db/holdfast/internal/lab/driver/sqlite"
)

// Engines returns the databases that the driver can write to.
func Engines() []driver.Engine {
	return []driver.Engine{
		pgdriver.Engine(),
		pgdriver.ApplicationEngine(),
		sqlitedriver.Engine(),
		rqlite.Engine(),
	}
}
