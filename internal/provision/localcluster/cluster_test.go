package localcluster

import (
	"context"
	"os"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/testutil/testbin"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

func TestKillPrimary(t *testing.T) {
	testenv.SkipUnlessLong(t)
	program := testbin.Build(t)
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	c, err := Start(ctx, Options{Program: program})
	must(err)
	t.Cleanup(func() {
		must(c.Stop())
		for _, dir := range []string{c.Dir, c.run} {
			if _, err := os.Stat(dir); !os.IsNotExist(err) {
				t.Errorf("%s is left: %v", dir, err)
			}
		}
	})
	dsn, err := c.DSN()
	must(err)
	exec := func(sql string) (int64, error) {
		conn, err := pgx.Connect(ctx, dsn)
		if err != nil {
			return 0, err
		}
		defer conn.Close(ctx) //nolint:errcheck // the statement has finished
		tag, err := conn.Exec(ctx, sql)
		return tag.RowsAffected(), err
	}
	_, err = exec("CREATE TABLE t AS SELECT 1 AS id")
	must(err)
	old, err := c.Primary(ctx)
	must(err)
	must(old.Kill())
	for ; ; time.Sleep(50 * time.Millisecond) {
		rows, err := exec("UPDATE t SET id = 2")
		if now, _ := c.Primary(ctx); rows == 1 && now != nil && now != old {
			break
		}
		if ctx.Err() != nil {
			t.Fatalf("no new primary has the row: %d rows, %v", rows, err)
		}
	}
	must(old.Start())
	must(c.WaitHealthy(ctx))
}
