package statedir

import (
	"os"

	"github.com/holdfast-db/holdfast/internal/sys/fileops"
)

// guestsFile exists while an application may run whose guard does not hold the lock. It need not outlast a reboot.
const guestsFile = "guests"

// MarkGuests precedes the start of such an application.
func (d *Dir) MarkGuests() error { return os.WriteFile(d.Path(guestsFile), nil, 0o600) }

// UnmarkGuests follows the end or the pause of the last one.
func (d *Dir) UnmarkGuests() { _ = os.Remove(d.Path(guestsFile)) } // otherwise the next process waits a moment

// MayHaveGuests reports whether the last process has ended between those two.
func (d *Dir) MayHaveGuests() bool { return fileops.MayExist(d.Path(guestsFile)) }
