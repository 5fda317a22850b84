package node

import (
	"context"
	"crypto/sha256"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"time"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/infra/pki"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/backup"
	"github.com/holdfast-db/holdfast/internal/node/instance"
	"github.com/holdfast-db/holdfast/internal/node/transport"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// archiveLink connects the backup service to the cluster.
type archiveLink struct {
	*process
	obs     *observations
	pages   *pageLink
	client  *transport.Client
	inst    *instance.Instance // nil on a witness
	backups *backup.Service    // likewise
}

// archiveOwner identifies a cluster by its CA's public key. A restored copy has another.
func archiveOwner(c *config.Node) (string, error) {
	id, err := pki.LoadIdentity(c.Identity)
	if err != nil {
		return "", err
	}
	block, _ := pem.Decode(id.CAPEM)
	if block == nil {
		return "", errors.New("ca.crt holds no certificate")
	}
	ca, err := x509.ParseCertificate(block.Bytes)
	if err != nil {
		return "", err
	}
	return fmt.Sprintf("%.16x", sha256.Sum256(ca.RawSubjectPublicKeyInfo)), nil
}

// CheckArchives reads the archives that c names. The agent starts without this check, because a
// bucket outage must not keep the database down.
func CheckArchives(ctx context.Context, c *config.Node) error {
	owner, err := archiveOwner(c)
	if self, _ := c.Self(); err != nil || self.Witness {
		return err
	}
	control, noData := wal.ReadControl(c.Postgres.Data)
	if noData != nil && firstOf(c) == c.Node {
		err = c.At("from_archive", backup.CheckSource(ctx, c.FromArchive))
	}
	if f, _ := loadRelease(c); f.Release.System != "" { // the data directory may still be the old one
		control.System, _ = strconv.ParseUint(f.Release.System, 10, 64)
	}
	return errors.Join(err, backup.Check(ctx, withArchiveName(c), owner, control.System))
}

func (a *archiveLink) assemble(inst *instance.Instance) error {
	a.inst = inst
	owner, err := archiveOwner(a.c)
	a.backups = backup.New(backup.Options{
		Cluster: a.release.Release.ArchiveName(a.c.Cluster), Predecessors: earlierArchives(a.c.Cluster, a.release.Release),
		Self: a.self, Owner: owner, DataDir: a.inst.DataDir(), StateDir: a.c.State, BinDir: a.o.BinDir, OSUser: a.o.OSUser,
		Damaged: a.pages.damaged, Suspect: a.pages.suspect, Doubts: a.pages.doubts, Zeroed: a.pages.check.ObserveZeroed, AwaitZeroed: a.pages.check.AwaitHints,
		InPod: a.o.Platform != nil, Postgres: a.inst, State: a.backupState, Send: a.sendBackup, Alarms: a.board, Log: a.log,
	}, a.c.Archive)
	return err
}

// earlierArchives returns the names under which users may look for the archive of r.
func earlierArchives(name string, r cluster.Release) (names []string) {
	if r.System != "" {
		names = append(names, name)
	}
	if r.Preceding != 0 {
		names = append(names, cluster.UpgradedArchive(name, r.Preceding))
	}
	return names
}

// withArchiveName returns c with the name of its present archive in place of the cluster's.
func withArchiveName(c *config.Node) *config.Node {
	renamed := *c
	renamed.Cluster = ArchiveName(c)
	return &renamed
}

func (a *archiveLink) backupState() backup.State {
	v := a.obs.now()
	return backup.State{ClusterState: v.ClusterState, Open: v.Open, Postgres: v.pg}
}

func (a *archiveLink) sendBackup(ctx context.Context, to cluster.NodeID, req backup.Request) (out backup.Response, err error) {
	if to == a.self {
		return a.serveBackup(ctx, cluster.Identity{}, req), nil
	}
	err = a.client.Post(ctx, to, backup.Path, req, &out)
	return out, err
}

func (a *archiveLink) serveBackup(ctx context.Context, _ cluster.Identity, req backup.Request) backup.Response {
	if a.backups == nil {
		return backup.Response{Error: "a witness has no Postgres"}
	}
	return a.backups.Serve(ctx, req)
}

func (a *archiveLink) askPrimaryBackup(ctx context.Context, req backup.Request) (backup.Response, error) {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	var primary cluster.NodeID // unknown for a moment after the agent's start
	if err := wait.Until(ctx, 50*time.Millisecond, func() bool {
		primary = a.backupState().ClusterState.Primary.Node
		return primary != ""
	}); err != nil {
		return backup.Response{}, errors.New("this agent knows no primary: see `holdfast status`")
	}
	out, err := a.sendBackup(ctx, primary, req)
	if err != nil {
		err = fmt.Errorf("the primary is unreachable or needs an upgrade (%s): see `holdfast status`", api.ShortError(err))
	}
	return out, err
}

// serveBackupAdmin forwards `backup create` to the primary.
func (a *archiveLink) serveBackupAdmin(w http.ResponseWriter, r *http.Request) {
	var req backup.Request
	if err := json.NewDecoder(io.LimitReader(r.Body, transport.MaxBody)).Decode(&req); err != nil {
		reply(w, nil, err)
		return
	}
	out, err := a.askPrimaryBackup(r.Context(), req)
	reply(w, out, err)
}

// ArchiveAfterStop uploads the rest of the WAL of a primary whose agent and Postgres have
// stopped. s is the last status.
func ArchiveAfterStop(ctx context.Context, c *config.Node, s api.Status) error {
	if c.Archive.URL == "" {
		return nil
	}
	owner, err := archiveOwner(c)
	if err != nil {
		return err
	}
	return backup.ShipStopped(ctx, withArchiveName(c), owner, cluster.Epoch(s.Epoch), s.Archive)
}

// flushArchive adds a last commit before the cluster stops, so that any earlier time is a valid
// restore target. The stopped primary uploads what this leaves.
func (a *archiveLink) flushArchive(ctx context.Context, s api.Status) {
	if s.Open && s.Archive.URL != "" {
		_, _ = a.askPrimaryBackup(ctx, backup.Request{Op: backup.OpFlush})
	}
}

func (a *archiveLink) seed(ctx context.Context, dir, tablespacePrefix string, tablespaces map[uint32]string, progress func(done, total int64)) (cluster.LSN, error) {
	from, err := a.backups.Seed(ctx, dir, tablespacePrefix, tablespaces, progress)
	if err == nil && from != 0 { // the backup's member may have had damage that is not known yet
		a.pages.check.CheckNext()
	}
	return from, err
}

func (a *archiveLink) readWAL(ctx context.Context, h xlog.History, from, to wal.LSN, visit func(wal.Segment, []byte) error) error {
	err := a.backups.ReadWAL(ctx, h, from, to, visit)
	if errors.Is(err, backup.ErrNotInArchive) {
		return fmt.Errorf("%w: %w", instance.ErrNoCatchUp, err)
	}
	return err
}

// restoreFirst creates the first data directory from from_archive, if that is set.
func (a *archiveLink) restoreFirst(ctx context.Context) error {
	from := a.c.FromArchive
	if _, err := os.Stat(filepath.Join(a.c.Postgres.Data, "PG_VERSION")); err == nil || from.URL == "" {
		return nil
	}
	err := a.backups.RestoreFirst(ctx, from, a.inst.TablespacePrefix(), func(p archive.Progress) {
		a.obs.setStartup(fmt.Sprintf("%s is restoring %s: %s, %d of %d MB", a.self, from.URL, p.Phase, p.Done>>20, p.Total>>20))
	})
	return a.c.At("from_archive", err)
}

func (a *archiveLink) archiveStatus() backup.Status {
	if a.backups == nil {
		return backup.Status{}
	}
	return a.backups.Status()
}

func archiveMetrics(_ *reporter, l api.Local, m metrics) {
	st := l.Archive
	m.flag("archive_enabled", "1 if this node has archive.url or an archive_command.", st.URL != "" || st.Command)
	if st.URL == "" {
		return
	}
	m.flag("backup_running", "1 while this node takes a base backup.", st.Job != nil && st.Job.Op == backup.OpBackup)
	if st.LagSeconds == nil {
		return
	}
	unix := func(t time.Time) float64 { return float64(max(t.Unix(), 0)) }
	m.value("archive_lag_seconds", "Age of the oldest write that is not in the archive yet.", *st.LagSeconds)
	m.value("archive_lag_bytes", "WAL that the commit quorum holds and the archive does not.", float64(st.LagBytes))
	m.value("archive_gaps", "Number of gaps in the retained WAL.", float64(st.Gaps))
	m.value("backups", "Number of restorable base backups.", float64(st.Backups))
	m.value("backup_last_timestamp_seconds", "Unix time at which the newest base backup finished; 0 if there is none.", unix(st.LastBackup))
	m.value("backup_last_verified_timestamp_seconds", "Unix time of the last successful verification; 0 if there is none.", unix(st.LastVerified))
	if st.CopyURL != "" {
		m.value("archive_copy_timestamp_seconds", "Unix time up to which archive.copy_to is complete; 0 before the first copy.", unix(st.LastCopy))
	}
}
