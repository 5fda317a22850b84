package syncrep

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgname"
)

// QuorumLSN returns the end of this primary's WAL that the commit quorum has flushed, or 0
// without a quorum. The quorum must have confirmed r's epoch.
func (sr *Manager) QuorumLSN(ctx context.Context, c *pgx.Conn, r cluster.ClusterState) (cluster.LSN, error) {
	var local int64
	var file, ssn string
	var senders []Walsender
	b := &pgx.Batch{}
	b.Queue(SendersSQL).Query(func(rows pgx.Rows) (err error) {
		senders, err = pgx.CollectRows(rows, ScanSender)
		return err
	})
	b.Queue(FlushedSQL + ", pg_walfile_name(pg_current_wal_insert_lsn())").QueryRow(func(row pgx.Row) error { return row.Scan(&local, &file) })
	// The SSN is read last. If it is the old one, the positions precede the LSN that a change waits for.
	b.Queue("SELECT current_setting('synchronous_standby_names')").QueryRow(func(row pgx.Row) error { return row.Scan(&ssn) })
	if err := c.SendBatch(ctx, b).Close(); err != nil {
		return 0, err
	}
	if !strings.HasPrefix(file, fmt.Sprintf("%08X", uint32(r.Timeline))) {
		return 0, fmt.Errorf("the server writes segment %s, which is not on timeline %d", file, r.Timeline)
	}
	return quorumLSN(sr.Cluster, r, ssn, cluster.LSN(local), senders), nil
}

// quorumLSN satisfies both the SSN and the cluster state, which differ during a change.
func quorumLSN(clusterName string, r cluster.ClusterState, ssn string, local cluster.LSN, senders []Walsender) cluster.LSN {
	if ssn == "" && len(r.S) == 0 {
		return local
	}
	var k int
	if _, err := fmt.Sscanf(ssn, "ANY %d", &k); err != nil {
		return 0
	}
	flushed := map[cluster.Member]cluster.LSN{}
	for _, x := range senders {
		m, named := pgname.ParseMember(clusterName, x.name)
		if !named || !x.memberRole || !x.streaming || x.diverged || !strings.Contains(ssn, `"`+x.name+`"`) || len(r.S) > 0 && !r.InS(m) {
			continue
		}
		if other, twice := flushed[m]; !twice || cluster.LSN(x.flush) < other {
			flushed[m] = cluster.LSN(x.flush)
		}
	}
	if k = max(k, r.K, 1); len(flushed) < k {
		return 0
	}
	return min(local, slices.Sorted(maps.Values(flushed))[len(flushed)-k])
}
