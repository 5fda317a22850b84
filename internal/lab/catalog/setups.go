// Package catalog lists the places, setups, experiments and driver engines of the lab.
package catalog

import (
	"fmt"
	"slices"

	"github.com/holdfast-db/holdfast/internal/lab/setup"
	"github.com/holdfast-db/holdfast/internal/lab/setup/drbd"
	"github.com/holdfast-db/holdfast/internal/lab/setup/pg/backup"
	"github.com/holdfast-db/holdfast/internal/lab/setup/pg/chart"
	"github.com/holdfast-db/holdfast/internal/lab/setup/pg/cnpg"
	"github.com/holdfast-db/holdfast/internal/lab/setup/pg/holdfast"
	"github.com/holdfast-db/holdfast/internal/lab/setup/pg/patroni"
	"github.com/holdfast-db/holdfast/internal/lab/setup/pg/plain"
	sqlitesetup "github.com/holdfast-db/holdfast/internal/lab/setup/sqlite"
	"github.com/holdfast-db/holdfast/internal/lab/setup/sqlite/rqlite"
)

// Setups returns every setup, in the order in which reports show them.
func Setups() []setup.Kind {
	return slices.Concat(
		plain.Kinds(),
		holdfast.Kinds(),
		patroni.Kinds(),
		cnpg.Kinds(),
		chart.Kinds(),
		backup.Kinds(),
		plain.Logical(),
		sqlitesetup.Kinds(),
		rqlite.Kinds(),
		sqlitesetup.InPod(),
		drbd.Kinds(),
		plain.Controls(),
		sqlitesetup.Controls(),
		drbd.Controls(),
	)
}

// Setup returns the setup of that name.
func Setup(name string) (setup.Kind, error) {
	for _, k := range Setups() {
		if k.Name == name {
			return k, nil
		}
	}
	return setup.Kind{}, fmt.Errorf("unknown setup %q: see `holdfast lab list`", name)
}
