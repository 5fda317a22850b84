package node

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"path/filepath"
	"time"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/cluster/change"
	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/backup"
	"github.com/holdfast-db/holdfast/internal/node/instance"
	"github.com/holdfast-db/holdfast/internal/node/instance/catchup"
	"github.com/holdfast-db/holdfast/internal/node/lineage"
	"github.com/holdfast-db/holdfast/internal/node/observe"
	"github.com/holdfast-db/holdfast/internal/node/pgversion"
	"github.com/holdfast-db/holdfast/internal/node/process"
	"github.com/holdfast-db/holdfast/internal/node/server"
	"github.com/holdfast-db/holdfast/internal/node/store"
	"github.com/holdfast-db/holdfast/internal/node/transport"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
	"github.com/holdfast-db/holdfast/internal/sys/fileops"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// archiveLink connects the backup service to the cluster.
type archiveLink struct {
	*process.Process
	obs     *observe.Observations
	pages   *pageLink
	client  *transport.Client
	store   *store.Store
	inst    *instance.Instance // nil on a witness
	backups *backup.Service    // likewise

	describe func() []byte
}

func (a *archiveLink) assemble(inst *instance.Instance) error {
	a.inst = inst
	owner, err := lineage.ArchiveOwner(a.Config)
	a.backups = backup.New(backup.Options{
		Cluster: a.Release.Release.ArchiveName(a.Config.Cluster), Predecessors: earlierArchives(a.Config.Cluster, a.Release.Release),
		Self: a.Self, Owner: owner, DataDir: a.inst.DataDir(), StateDir: a.Config.State, BinDir: a.Options.BinDir, OSUser: a.Options.OSUser,
		Damaged: a.pages.damaged, Suspect: a.pages.suspect, Doubts: a.pages.doubts, Zeroed: a.pages.check.ObserveZeroed, AwaitZeroed: a.pages.check.AwaitHints,
		ArchivedTo: a.Options.ArchivedTo, InPod: a.Options.Platform != nil, Postgres: a.inst, State: a.backupState, Describe: a.describe, IsPrimary: a.isPrimary, SelfFence: a.Timing.SelfFence, Send: a.sendBackup, Alarms: a.Alarms, Log: a.Log,
	}, a.Config.Archive)
	return err
}

// archivedTo returns the archive to which this run has seen the cluster write, or "".
func (a *archiveLink) archivedTo() string {
	if a.backups == nil {
		return ""
	}
	if st := a.backups.Status(); st.ArchivedLSN != 0 {
		return st.URL
	}
	return ""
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
	renamed.Cluster = pgversion.ArchiveName(c)
	return &renamed
}

func (a *archiveLink) backupState() backup.State {
	v := a.obs.Latest()
	return backup.State{ClusterState: v.ClusterState, Open: v.Open, Postgres: v.Postgres}
}

func (a *archiveLink) isPrimary(ctx context.Context, epoch cluster.Epoch) bool {
	now, err := readState(ctx, a.store)
	return err == nil && now.Named == epoch
}

func (a *archiveLink) sendBackup(ctx context.Context, to cluster.NodeID, req backup.Request) (out backup.Response, err error) {
	if to == a.Self {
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
		server.Reply(w, nil, err)
		return
	}
	out, err := a.askPrimaryBackup(r.Context(), req)
	server.Reply(w, out, err)
}

// ArchiveAfterStop uploads the rest of a primary's WAL once its agent and Postgres have
// stopped. s is the last status, and self this member in it.
func ArchiveAfterStop(ctx context.Context, c *config.Node, s api.Status, self api.Member) error {
	if c.Archive.URL == "" {
		return nil
	}
	has := func(name string) bool { return fileops.Exists(filepath.Join(c.Postgres.Data, name)) }
	if wasPrimary := has("PG_VERSION") && !has("standby.signal"); wasPrimary && self.Answers && !s.Known && !s.WasStopped {
		return errors.New(s.Archive.Unarchived() + ": the agent had not read the cluster state")
	}
	if s.Primary != c.Node {
		return nil
	}
	owner, err := lineage.ArchiveOwner(c)
	if err != nil {
		return err
	}
	mayFailOver := len(s.S) > 0 && !self.Fenced
	return backup.ShipStopped(ctx, withArchiveName(c), owner, cluster.Epoch(s.Epoch), s.Archive, mayFailOver)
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

func (a *archiveLink) planReplay(ctx context.Context, c change.Candidate) (change.Replay, catchup.ArchivedStream, error) {
	plan, stream, err := a.backups.PlanReplay(ctx, c)
	if stream == nil {
		return plan, catchup.ArchivedStream{}, err
	}
	walk := func(ctx context.Context, from, to wal.LSN, visit func(wal.Segment, []byte) error) error {
		err := stream.Walk(ctx, from, to, visit)
		if errors.Is(err, archive.ErrEncrypted) {
			return fmt.Errorf("%w, and %s has no key for it: set archive.age_identity_file in its node.yaml, and run `holdfast config reload` there", archive.ErrEncrypted, a.Self)
		}
		return err
	}
	return plan, catchup.ArchivedStream{SegmentSize: wal.LSN(stream.Identity.SegmentSize), Walk: walk}, nil
}

func (a *archiveLink) readWAL(ctx context.Context, h xlog.History, from, to wal.LSN, visit func(wal.Segment, []byte) error) error {
	err := a.backups.ReadWAL(ctx, h, from, to, visit)
	if errors.Is(err, backup.ErrNotInArchive) {
		return fmt.Errorf("%w: %w", catchup.ErrNoCatchUp, err)
	}
	return err
}
