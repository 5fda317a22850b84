package datadir

import "time"

// SlowDown makes each read of the status take longer than a poll waits.
func (dd *Directory) SlowDown() {
	dd.Status.mu.Lock()
	defer dd.Status.mu.Unlock()
	dd.Status.read = func() (dirStatus, error) {
		v, err := dd.readStatus()
		time.Sleep(4 * DiskWait)
		return v, err
	}
}

// ForgetStatus returns to the state before the first read.
func (dd *Directory) ForgetStatus() {
	dd.Status.mu.Lock()
	defer dd.Status.mu.Unlock()
	dd.Status.last = dirStatus{}
}
