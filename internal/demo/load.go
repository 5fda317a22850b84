//go:build linux

package demo

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net"
	"path/filepath"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/lab/check"
	"github.com/holdfast-db/holdfast/internal/lab/collector"
	"github.com/holdfast-db/holdfast/internal/lab/driver"
	pgdriver "github.com/holdfast-db/holdfast/internal/lab/driver/pg"
	"github.com/holdfast-db/holdfast/internal/lab/experiment"
	"github.com/holdfast-db/holdfast/internal/lab/setup"
	pgsetup "github.com/holdfast-db/holdfast/internal/lab/setup/pg"
	"github.com/holdfast-db/holdfast/internal/provision/localcluster"
)

const (
	table       = "holdfast_ledger"
	writers     = 4
	writeRate   = 300 // per second, over all writers
	stopTimeout = 30 * time.Second
)

// load is the lab's driver and collector, both in this process.
type load struct {
	collector *collector.Collector
	done      chan error // the driver's result
}

// authorizeDriver makes the client role a superuser. The driver sets lc_messages,
// which cannot be granted separately before PostgreSQL 15.
func authorizeDriver(ctx context.Context, c *localcluster.Cluster) error {
	ctx, cancel := context.WithTimeout(ctx, killTimeout)
	defer cancel()
	primary, err := c.Primary(ctx)
	if err != nil {
		return err
	}
	conn, err := pgx.Connect(ctx, primary.SuperuserDSN())
	if err != nil {
		return err
	}
	_, err = conn.Exec(ctx, "ALTER ROLE "+localcluster.Role+" SUPERUSER")
	return errors.Join(err, conn.Close(ctx))
}

// startLoad recreates the table and logs every write to historyFile. The caller must call stop.
func startLoad(ctx context.Context, c *localcluster.Cluster, dir, historyFile string) (*load, error) {
	err := onPrimary(ctx, c, func(conn *pgx.Conn) error {
		_, err := conn.Exec(ctx, fmt.Sprintf("DROP TABLE IF EXISTS %[1]s;"+pgdriver.CreateTable, table))
		return err
	})
	if err != nil {
		return nil, err
	}
	ln, err := new(net.ListenConfig).Listen(ctx, "tcp", "127.0.0.1:0")
	if err != nil {
		return nil, err
	}
	cfg := &driver.Config{
		Collector: ln.Addr().String(), Token: rand.Text(), CollectorTimeoutMs: stopTimeout.Milliseconds(),
		User: localcluster.Role, Password: c.Password, Database: localcluster.Role, Table: table, Writers: writers, Rate: writeRate,
	}
	for _, n := range c.Nodes {
		cfg.Targets = append(cfg.Targets, n.Address)
	}
	l := &load{done: make(chan error, 1)}
	if l.collector, err = collector.New(ln, cfg.Token, filepath.Join(dir, historyFile), collector.Options{}); err != nil {
		return nil, errors.Join(err, ln.Close())
	}
	go func() { l.done <- driver.Run(ctx, cfg, pgdriver.Engine()) }()
	return l, nil
}

// run waits until a new write is acknowledged, then lets the load run for d.
func (l *load) run(ctx context.Context, d time.Duration) error {
	if err := l.collector.WaitFirstAckSentAfter(ctx, time.Now()); err != nil {
		return err
	}
	select {
	case <-time.After(d):
		return l.collector.Err()
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// stop ends the driver and closes the history. An error means that it is incomplete.
func (l *load) stop(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), stopTimeout)
	defer cancel()
	err := l.collector.Stop(ctx)
	return errors.Join(err, <-l.done)
}

// readSurvivors adds the primary's rows to found, read by sequential scan and by index.
func readSurvivors(ctx context.Context, c *localcluster.Cluster, found *experiment.Survivors, scan, index check.Source) error {
	ids := map[setup.Scan][]uint64{}
	err := onPrimary(ctx, c, func(conn *pgx.Conn) error {
		return pgsetup.ReadLedger(ctx, conn, table, func(s setup.Scan, id uint64) { ids[s] = append(ids[s], id) })
	})
	if err != nil {
		return fmt.Errorf("read the writes back: %w", err)
	}
	found.Add(scan, ids[setup.BySequence])
	found.Add(index, ids[setup.ByIndex])
	return nil
}

func onPrimary(ctx context.Context, c *localcluster.Cluster, do func(*pgx.Conn) error) error {
	dsn, err := c.DSN()
	if err != nil {
		return err
	}
	conn, err := pgx.Connect(ctx, dsn)
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close(ctx) }()
	return do(conn)
}
