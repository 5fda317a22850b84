package archiveapi

// Progress reports how far a long operation is. Total is an estimate in bytes,
// or 0 if unknown.
type Progress struct {
	Phase string `json:"phase"`
	Done  int64  `json:"done_bytes"`
	Total int64  `json:"total_bytes"`
	// SecondsLeft estimates the rest of the phase, or is 0. See archive.ProgressFunc.Timed.
	SecondsLeft int64 `json:"seconds_left,omitempty"`
}
