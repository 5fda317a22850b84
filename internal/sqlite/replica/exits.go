package replica

import (
	"fmt"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
)

const (
	// exitMemory is how long an application must run for its earlier exits to be forgotten.
	exitMemory = 10 * time.Minute
	// minRecovery is the least time for which it must run to end a crash loop.
	minRecovery = time.Minute
)

// Exits describes the application's recent failures. Each primary takes it over from the last
// heartbeat of the one before, so it survives restarts and failovers. Its methods are pure.
type Exits struct {
	Count int     `json:"count"`       // in a row
	Error string  `json:"error"`       // of the last one, such as "exit status 1"
	Run   float64 `json:"run_seconds"` // from the start to the last one
	// Host is the former primary on which the last one was. It is empty until another host has taken over.
	Host string `json:"host,omitempty"`
}

// After returns what still counts once the application has run for that long.
func (x Exits) After(run time.Duration) Exits {
	switch {
	case run > exitMemory:
		return Exits{}
	case run > max(minRecovery, 2*Seconds(x.Run)):
		x.Count = min(x.Count, 1)
	}
	return x
}

// Add records an exit at the end of a run.
func (x Exits) Add(cause string, run time.Duration) Exits {
	return Exits{Count: x.After(run).Count + 1, Error: cause, Run: run.Seconds()}
}

// Looping reports whether the application is in a crash loop.
func (x Exits) Looping() bool { return x.Count > 1 }

// Alarms returns the alarm of a crash loop, if there is one.
func (x Exits) Alarms() []Alarm {
	if !x.Looping() {
		return nil
	}
	message := fmt.Sprintf("the application has exited %d times in a row, last after %.0f s with %s: read its log", x.Count, x.Run, x.Error)
	if x.Host != "" {
		message += " on " + x.Host + ". It has not exited since it was moved from there"
	}
	return []Alarm{{alarm.SQLiteApplication, message}}
}

// LoopReason says why no failover is ready during a crash loop.
const LoopReason = "the application keeps exiting, and may do so on any host"
