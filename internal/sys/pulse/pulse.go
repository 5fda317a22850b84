// Package pulse has what a program does again and again happen at the same moments,
// so that it wakes up once for all of it. At rest that is most of what it costs. The
// wall clock gives the beat: hosts whose clocks agree then hear one another together
// too. Nothing rests on it; a clock that is wrong only shifts the beat.
package pulse

import (
	"context"
	"time"

	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// Next is how long it is from now to the next whole multiple of every. One that is
// just ahead is taken for the one that has been: a timer may be early by the clock.
func Next(now time.Time, every time.Duration) time.Duration {
	left := every - time.Duration(now.UnixNano())%every
	if left < every/4 {
		left += every
	}
	return left
}

// Sleep waits for the next multiple of every, and reports whether ctx is still live.
func Sleep(ctx context.Context, every time.Duration) bool {
	return wait.Sleep(ctx, Next(time.Now(), every))
}
