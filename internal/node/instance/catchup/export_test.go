package catchup

import (
	"context"

	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
)

// Feed is a catch-up whose spool a test fills.
type Feed struct{ run *catchUpRun }

func (cu *Manager) NewFeed(ctx context.Context) Feed {
	return Feed{&catchUpRun{Manager: cu, ctx: ctx, spooler: &spooler{spool: walSpool{cu.Env, "slot"}}}}
}

func (f Feed) Put(seg wal.Segment, data []byte) error { return f.run.spooler.spool.put(seg, data) }

func (f Feed) CheckContinues(h xlog.History, rep wal.Report, seg wal.Segment) error {
	return f.run.checkContinues(h, rep, seg)
}

func (f Feed) Install(h xlog.History, seg wal.Segment) error { return f.run.install(h, seg) }
