package rebuild

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/instance/datadir"
	"github.com/holdfast-db/holdfast/internal/node/instance/localwal"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
	"github.com/holdfast-db/holdfast/internal/sys/fileops"
)

// If a majority of the members comes back from older images, a member that stayed may hold the
// only copy of acknowledged commits. Following, rewinding and recloning would all destroy it.

// Images is what the agent knows about disks that went back in time.
type Images interface {
	// LostConfirmed reports whether this WAL has confirmed commits that the cluster lacks.
	LostConfirmed(history []cluster.Branch, end cluster.LSN) bool
	// SharesWAL reports whether this agent has seen both nodes on one stream of WAL.
	SharesWAL(upstream cluster.NodeID) bool
	// Synchronous reports whether this node is a synchronous standby.
	Synchronous() bool
	// SetAside is told that the data directory was.
	SetAside()
	// Unwitnessed returns the standbys that may have lost WAL unnoticed when this node was replaced
	// as the primary of a timeline. It returns only this node if that has been on a later timeline.
	Unwitnessed(context.Context, cluster.Timeline) []string
	// InDoubt is told of WAL that such standbys may have acknowledged, and where it will be saved.
	InDoubt(standbys []string, from, to cluster.LSN, dir string)
}

const (
	comparedBytes  = 1024
	compareTimeout = 3 * time.Second
)

// walRelation is how a node's WAL relates to its upstream's.
type walRelation int

const (
	walUnknown walRelation = iota // they cannot be compared
	walFits
	walAhead // it has more of the primary's own timeline
	walDiffers
)

// conflicts reports whether the node is seen to have WAL that its upstream should have, and lacks.
func (r walRelation) conflicts() bool { return r == walAhead || r == walDiffers }

var ErrSetAside = errors.New("the data directory has commits that the primary lacks, and was set aside")

// KeepLostCommits sets the data directory aside, and returns ErrSetAside, if it has another history
// than upstream. A node that only lacks WAL, or has some that was never confirmed, passes.
func (rb *Rebuilder) KeepLostCommits(ctx context.Context, upstream cluster.NodeID) error {
	images, rep := rb.agent.Images, rb.walCache.LastReport()
	if images == nil || len(rep.History) == 0 || rb.data.RewindInterrupted() || rb.data.HasOtherMajor() || !fileops.Exists(filepath.Join(rb.DataDir, "PG_VERSION")) {
		return nil
	}
	compare := func(rep wal.Report) walRelation {
		switch {
		case images.LostConfirmed(rep.History, rep.End):
			return walDiffers
		case images.SharesWAL(upstream):
			return walFits
		}
		return rb.compareWAL(ctx, upstream, rep)
	}
	switch found := compare(rep); {
	case !found.conflicts():
		return nil
	case found == walAhead && images.Synchronous(): // an election brings the commits back
		return fmt.Errorf("%s has lost WAL that this standby has", upstream)
	}
	if err := rb.stopPostgres(ctx); err != nil {
		return err
	}
	if now, err := rb.walCache.Scan(ctx, localwal.Status{}, localwal.ScanVerified); err == nil && (now.Replayable < rep.Replayable || !slices.Equal(now.History, rep.History)) && !compare(now).conflicts() {
		return nil // the report was outdated
	}
	rb.Log.Error("the primary lacks commits that this node has; setting the data directory aside", "primary", upstream)
	if err := datadir.SetAside(rb.DataDir, datadir.SetAsideSuffix+time.Now().UTC().Format("20060102T150405Z")); err != nil {
		return fmt.Errorf("set aside a data directory with commits that the primary lacks: %w", err)
	}
	rb.walCache.Invalidate()
	images.SetAside()
	rb.data.Status.AwaitFresh(ctx)
	return ErrSetAside
}

// compareWAL compares the last bytes that both should have. A timeline and an LSN identify one
// record, unless a primary has lost flushed WAL.
func (rb *Rebuilder) compareWAL(ctx context.Context, upstream cluster.NodeID, rep wal.Report) walRelation {
	chain, _ := rb.walFiles.Chain()
	pos, common, _ := cluster.Locate(chain, rep.History, rep.Replayable)
	if common == 0 || pos.LSN <= comparedBytes || rep.SegSize == 0 {
		return walUnknown
	}
	end := wal.LSN(pos.LSN)
	h, segment := xlog.History(rep.History).Before(end), xlog.History(rep.History).Segment(end-1, wal.LSN(rep.SegSize))
	to := end
	if end == segment.End {
		if data, err := rb.readOwnWAL(segment, segment.Start, end); err == nil {
			to = segment.Start + wal.LSN(len(segment.WithoutPadding(data)))
		}
	}
	from := max(to-comparedBytes, segment.Start, h.Fork())
	own, err := rb.readOwnWAL(segment, from, max(from, to))
	if err != nil { // it is older than the last checkpoint
		return walUnknown
	}
	ctx, cancel := context.WithTimeout(ctx, compareTimeout)
	defer cancel()
	at, cred, err := rb.peers.Resolve(ctx, upstream)
	if err != nil {
		return walUnknown
	}
	c, err := rb.peers.Dial(ctx, at, cred, true)
	if err != nil {
		return walUnknown
	}
	defer func() { _ = c.PgConn().Conn().Close() }() // a streaming connection cannot be closed gracefully
	if common == len(chain) && flushedLess(ctx, c.PgConn(), h.Timeline(), end) {
		return walAhead
	}
	theirs, err := streamWAL(ctx, c.PgConn(), h.Timeline(), from, len(own))
	if err != nil {
		rb.Log.Info("cannot compare the WAL with the primary's", "error", err)
	}
	if !bytes.HasPrefix(own, theirs) {
		return walDiffers
	}
	if len(own) == 0 || len(theirs) < len(own) {
		return walUnknown
	}
	return walFits
}

func (rb *Rebuilder) readOwnWAL(s wal.Segment, from, to wal.LSN) ([]byte, error) {
	f, err := os.Open(filepath.Join(rb.DataDir, "pg_wal", s.Name()))
	if err != nil {
		return nil, err
	}
	defer f.Close()
	data := make([]byte, to-from)
	_, err = f.ReadAt(data, int64(from-s.Start))
	return data, err
}

// flushedLess reports whether the server is on timeline t, and is seen to end before end.
func flushedLess(ctx context.Context, c *pgconn.PgConn, t cluster.Timeline, end wal.LSN) bool {
	results, err := c.Exec(ctx, "IDENTIFY_SYSTEM").ReadAll()
	if err != nil || len(results) == 0 || len(results[0].Rows) == 0 {
		return false
	}
	row := results[0].Rows[0]
	flushed, err := wal.ParseLSN(string(row[2]))
	return err == nil && string(row[1]) == fmt.Sprint(uint32(t)) && flushed < end
}

// streamWAL returns up to n bytes of the server's WAL.
func streamWAL(ctx context.Context, c *pgconn.PgConn, t cluster.Timeline, from wal.LSN, n int) (data []byte, _ error) {
	f := c.Frontend()
	f.SendQuery(&pgproto3.Query{String: fmt.Sprintf("START_REPLICATION PHYSICAL %s TIMELINE %d", from, t)})
	if err := f.Flush(); err != nil {
		return nil, err
	}
	const header = 25 // of XLogData
	for len(data) < n {
		message, err := c.ReceiveMessage(ctx)
		if err != nil {
			return data, err
		}
		switch m := message.(type) {
		case *pgproto3.ErrorResponse:
			return data, pgconn.ErrorResponseToPgError(m)
		case *pgproto3.CopyData:
			if len(m.Data) > header && m.Data[0] == 'w' {
				data = append(data, m.Data[header:]...)
			}
		case *pgproto3.CopyDone, *pgproto3.ReadyForQuery:
			return data, nil
		}
	}
	return data[:n], nil
}
