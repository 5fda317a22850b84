package result

import "strings"

// WhatIfMetrics name a cell's prediction for another disk, in ms per transaction: the middle
// of the range, and its ends.
func WhatIfMetrics(disk string) (mid, low, high string) {
	prefix := "whatif_" + strings.ReplaceAll(disk, "-", "_")
	return prefix + "_ms", prefix + "_low_ms", prefix + "_high_ms"
}
