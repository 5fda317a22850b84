package sqlite

import (
	"fmt"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// The job frees the write lock only for an instant between two transactions.
func TestDeployBesideABatchJob(t *testing.T) {
	testenv.SkipUnlessLong(t)
	deployBesideAWriter(t, func(a *host, _ <-chan struct{}) func() []string {
		console, done := a.console(), make(chan []string, 1)
		batch := func(value string) error {
			_, err := console.db.ExecContext(a.Context(), "BEGIN IMMEDIATE; INSERT INTO t (value) VALUES (?)", value)
			if err != nil {
				return err
			}
			time.Sleep(200 * time.Millisecond) // the job's work
			_, err = console.db.ExecContext(a.Context(), "COMMIT")
			return err
		}
		go func() {
			acked := []string{"before"}
			for batch(fmt.Sprint("batch", len(acked))) == nil {
				acked = append(acked, fmt.Sprint("batch", len(acked)))
			}
			done <- acked
		}()
		a.receives("batch1")
		return func() []string { return <-done }
	})
}
