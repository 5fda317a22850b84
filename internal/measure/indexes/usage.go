package indexes

import "time"

// Usage is one server's record of the scans in one database.
type Usage struct {
	// Generation changes whenever scans may have been lost without a trace.
	Generation string         `json:"generation"`
	Members    string         `json:"members,omitempty"` // see NewLedger
	ReadAt     time.Time      `json:"read_at"`
	Indexes    map[uint32]Use `json:"indexes"` // by OID
}

// Use is the record of one index. A partitioned index has the sum of its partitions.
type Use struct {
	Counter int64 `json:"counter,omitempty"` // Postgres's, at the last reading
	Scans   int64 `json:"scans,omitempty"`   // all that were ever seen; it never falls
	// The server has certainly not scanned the index since QuietSince. It has been watched for QuietS of that time.
	QuietSince time.Time `json:"quiet_since"`
	QuietS     int64     `json:"quiet_s,omitempty"`
}

func (u Use) quiet() time.Duration { return time.Duration(u.QuietS) * time.Second }

// A reading has Postgres's own counters of one database.
type reading struct {
	At         time.Time
	Generation string
	Members    string
	Counting   bool      // track_counts is on for every session
	Since      time.Time // the last reset or crash
	Counters   []counter
}

type counter struct {
	OID      uint32
	Scans    int64
	LastScan time.Time // zero before PostgreSQL 16
}

// longestStep is the most that the time between two readings counts for. A stopped server and a
// clock that jumps prove nothing about an index.
const longestStep = 2 * time.Hour

// after returns the record with one more reading.
func (u Usage) after(r reading) Usage {
	next := Usage{Generation: r.Generation, Members: r.Members, ReadAt: r.At.UTC().Truncate(time.Second), Indexes: make(map[uint32]Use, len(r.Counters))}
	if !r.Counting {
		next.Generation = "not counting"
	}
	continuous := next.Generation == u.Generation && r.Counting
	step := min(max(next.ReadAt.Sub(u.ReadAt), 0), longestStep)
	for _, c := range r.Counters {
		use, known := u.Indexes[c.OID]
		if known && continuous && r.Members == u.Members && c.Scans == use.Counter {
			use.QuietS += int64(step.Seconds())
		} else {
			use.QuietSince, use.QuietS = next.ReadAt, 0
		}
		if continuous && c.Scans >= use.Counter {
			use.Scans += c.Scans - use.Counter
		} else {
			use.Scans += c.Scans
		}
		use.Counter = c.Scans
		next.Indexes[c.OID] = use
	}
	return next
}

// unrecorded returns what a single reading proves.
func (r reading) unrecorded() Usage {
	u := Usage{Indexes: map[uint32]Use{}}
	for _, c := range r.Counters {
		since := r.Since
		switch {
		case c.Scans > 0 && c.LastScan.IsZero():
			since = r.At
		case c.LastScan.After(since):
			since = c.LastScan
		}
		if since.IsZero() || !r.Counting {
			since = r.At
		}
		u.Indexes[c.OID] = Use{Scans: c.Scans, QuietSince: since, QuietS: int64(r.At.Sub(since).Seconds())}
	}
	return u
}
