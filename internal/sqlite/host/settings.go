package host

import (
	"io"
	"time"

	"github.com/holdfast-db/holdfast/internal/infra/notify"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
)

// LagMargin is what the default MaxLag adds to the interval.
const LagMargin = 5 * time.Second

// DefaultMaxPause is how long an application stays paused under `run`. Until then the file is not sealed, although another host may have taken over.
const DefaultMaxPause = 2 * time.Minute

// Settings are the options that hold for a host, whichever file is concerned.
type Settings struct {
	Interval    time.Duration // between uploads, and between a standby's polls
	MaxLag      time.Duration // raises an alarm
	Retention   time.Duration
	FenceAfter  time.Duration       // stop the application when the bucket is unreachable this long; 0 never
	Stretch     bool                // FenceAfter is the default, which a slow bucket lengthens and a lone host does without
	MaxPause    time.Duration       // from the end of the lease to the application's kill, under `run`
	PeerAddress string              // at which the other hosts reach this one; optional
	Async       bool                // its commits wait for no standby, and it takes over even if that loses some
	StopTimeout time.Duration       // from SIGTERM to SIGKILL
	Exec        string              // shell command that runs while this host is the primary
	Precede     func() (end func()) // see priority.Precede; optional
	HealthURL   string              // of the application; optional
	Token       string              // for /metrics and /sync
	Notify      notify.Settings
	Keys        replica.Keys
	Force       bool // make the local file the newest state

	Patterns    []string // of the files in a directory that are not replicated
	SecretFiles []string // that holdfast has read, which are not replicated either

	Environ        []string
	Stdin          io.Reader
	Stdout, Stderr io.Writer

	FixedInterval bool // the user has chosen Interval, so it holds for a steady primary too

	Automatic bool // it changes its role by itself
}
