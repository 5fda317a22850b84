package sim

import (
	"testing"

	"github.com/holdfast-db/holdfast/internal/cluster"
)

// withDefaultMode is a generated schedule in which nobody has chosen the mode. Its faults come
// later, around the time at which the mode is raised.
func withDefaultMode(seed uint64) Schedule {
	s := generateForMoreFaults(seed)
	s.DefaultMode = s.Mode == cluster.Preferred
	for i := range s.Faults {
		s.Faults[i].At += ms(seed%4) * 3000
	}
	return s
}

func TestDefaultMode(t *testing.T) { runGenerated(t, withDefaultMode, count()/5) }
