package instance

import (
	"context"
	"io"
	"net"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/cluster/change"
	"github.com/holdfast-db/holdfast/internal/infra/pki"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/instance/certs"
	"github.com/holdfast-db/holdfast/internal/node/instance/conversion"
	"github.com/holdfast-db/holdfast/internal/node/instance/databases"
	"github.com/holdfast-db/holdfast/internal/node/instance/gateway"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgconf"
	"github.com/holdfast-db/holdfast/internal/node/instance/restored"
	"github.com/holdfast-db/holdfast/internal/postgres/apps"
)

// This file is all that the rest of the agent may ask of Postgres, apart from effects. The parts
// document the methods.

// The data directory.

func (i *Instance) Create(ctx context.Context) (cluster.Incarnation, error) {
	return i.data.Bootstrap(ctx)
}
func (i *Instance) Adopt(ctx context.Context) (cluster.Incarnation, error) { return i.data.Adopt(ctx) }
func (i *Instance) Adopted() bool                                          { return i.data.Adopted() }
func (i *Instance) Identity(ctx context.Context) (system string, history []cluster.Branch, err error) {
	return i.data.Identity(ctx)
}
func (i *Instance) Incarnation() cluster.Incarnation { return i.data.CurrentIncarnation() }
func (i *Instance) DataDir() string                  { return i.cfg.DataDir }
func (i *Instance) TablespacePrefix() string         { return i.staging.TablespacePrefix() }
func (i *Instance) AsPostgres(fn func() error) error { return i.env.User.As(fn) }

// The server.

func (i *Instance) Major() int                                     { return i.env.Major }
func (i *Instance) OnAnotherPort() bool                            { return i.postmaster.OnAnotherPort() }
func (i *Instance) ServerPID() int                                 { return i.postmaster.ServerPID() }
func (i *Instance) LastCrash() *api.Crash                          { return i.postmaster.LastCrash() }
func (i *Instance) Connect(ctx context.Context) (*pgx.Conn, error) { return i.sessions.Connect(ctx) }
func (i *Instance) Checkpoint(ctx context.Context) error           { return i.lifecycle.Checkpoint(ctx) }
func (i *Instance) SwitchSegment(ctx context.Context) error        { return i.syncRep.SwitchSegment(ctx) }
func (i *Instance) CheckBinary(ctx context.Context) error          { return i.lifecycle.CheckBinary(ctx) }
func (i *Instance) CheckRestart(ctx context.Context) error         { return i.checker.CheckRestart(ctx) }
func (i *Instance) RestartStandby(ctx context.Context) error       { return i.lifecycle.RestartStandby(ctx) }
func (i *Instance) ConnectTo(ctx context.Context, database string) (*pgx.Conn, error) {
	return i.sessions.ConnectTo(ctx, database)
}
func (i *Instance) StopCleanly(ctx context.Context, within time.Duration) error {
	return i.lifecycle.StopCleanly(ctx, within)
}

// Configuration.

func (i *Instance) Renew(ctx context.Context, own pgconf.Own) (waiting []string, err error) {
	return i.settings.Renew(ctx, own)
}
func (i *Instance) TryNodeConfig(ctx context.Context, next pgconf.Own) error {
	return i.settings.TryNodeConfig(ctx, next)
}
func (i *Instance) TrySettings(ctx context.Context, next cluster.Settings) (problems []string, err error) {
	return i.settings.TrySettings(ctx, next)
}
func (i *Instance) ClusterSettings() cluster.Settings     { return i.settings.ClusterSettings() }
func (i *Instance) SetClusterSettings(s cluster.Settings) { i.settings.SetClusterSettings(s) }
func (i *Instance) ServerReplaced() bool                  { return i.settings.ServerReplaced() }
func (i *Instance) SettingsStatus() api.SettingsStatus    { return i.settings.SettingsStatus() }
func (i *Instance) ReportSettings(ctx context.Context, revision uint64) (api.SettingsReport, error) {
	return i.settings.ReportSettings(ctx, revision)
}
func (i *Instance) ConfigFiles(ctx context.Context) map[string][]byte {
	return i.checker.ConfigFiles(ctx)
}
func (i *Instance) ReportNodeFile(why string) { i.checker.ReportNodeFile(why) }
func (i *Instance) OwnRules() []string        { return i.config.NodeConfig().HBA }
func (i *Instance) TrustsLocalTCP() bool      { return i.config.TrustsLocalTCP() }
func (i *Instance) Rejects(from net.IP) bool  { return i.config.Rejects(from) }

// Certificates.

func (i *Instance) Issue(node cluster.NodeID) (certs.Credential, error) {
	return i.certs.IssueClient(node)
}
func (i *Instance) ServerRoots() []byte { return i.certs.ServerRoots() }
func (i *Instance) UpdateCertificates(server *pki.ServerCertificate) error {
	return i.settings.UpdateCertificates(server)
}
func (i *Instance) EndOldReplicationSession(ctx context.Context) (bool, error) {
	return i.settings.EndOldReplicationSession(ctx)
}
func (i *Instance) ReplicationCAExpiry() time.Time { return i.certs.Expiry() }
func (i *Instance) RevokeReplication(ctx context.Context, slots []string) error {
	return i.settings.RevokeReplication(ctx, slots)
}
func (i *Instance) Gateway() *gateway.Gateway { return i.certs.Gateway() }

// Replication and WAL.

func (i *Instance) SetChain(chain []cluster.Branch) error { return i.walFiles.SetChain(chain) }
func (i *Instance) QuorumLSN(ctx context.Context, c *pgx.Conn, r cluster.ClusterState) (cluster.LSN, error) {
	return i.syncRep.QuorumLSN(ctx, c, r)
}
func (i *Instance) Lowered() []string                   { return i.audit.Findings() }
func (i *Instance) Replay() *api.Replay                 { return i.observed.ReplayStatus(i.config.CommitDelay()) }
func (i *Instance) CatchingUp() *api.CatchUp            { return i.catchUp.CatchingUp() }
func (i *Instance) Foresee()                            { i.walCache.VerifyAhead() }
func (i *Instance) SavedWAL() (dir string, bytes int64) { return i.walFiles.SavedWAL() }
func (i *Instance) HasArchiveCommand() bool             { return i.config.HasArchiveCommand() }
func (i *Instance) QueueForArchiver(name string) error  { return i.walFiles.QueueForArchiver(name) }
func (i *Instance) ArchiveOffer(ctx context.Context, c change.Candidate) cluster.ArchiveOffer {
	r := i.replayer.Plan(ctx, c)
	return cluster.ArchiveOffer{Member: cluster.Member{Node: i.cfg.Self, Incarnation: c.Postgres.Incarnation}, To: r.To, Problem: r.Problem}
}

// Rebuilds.

func (i *Instance) Copying() *api.Copy          { return i.rebuilder.CloneProgress() }
func (i *Instance) SetFullCopy(full bool) error { return i.rebuilder.SetFullCopy(full) }
func (i *Instance) ServeRepair(ctx context.Context, request io.Reader, response io.Writer) error {
	return i.rebuilder.ServeRepair(ctx, request, response)
}

// Major upgrades.

func (i *Instance) PrepareUpgrade(ctx context.Context, bin string, rehearse bool) (*conversion.Conversion, api.UpgradeVerdict) {
	return i.upgrader.PrepareUpgrade(ctx, bin, rehearse)
}
func (i *Instance) Conversion() (_ cluster.Incarnation, found bool) { return i.staging.Conversion() }
func (i *Instance) DiscardConversion() error                        { return i.staging.DiscardConversion() }
func (i *Instance) HasOtherMajor() bool                             { return i.data.HasOtherMajor() }
func (i *Instance) FlushReplay(ctx context.Context) error           { return i.lifecycle.FlushReplay(ctx) }
func (i *Instance) Analyze(ctx context.Context) error               { return i.upgrader.Analyze(ctx) }
func (i *Instance) HasLinkSet() bool                                { return i.upgrader.HasLinkSet() }
func (i *Instance) OffersLinks() bool                               { return i.upgrader.OffersLinks() }
func (i *Instance) OpenLinkSet() (io.ReadCloser, error)             { return i.upgrader.OpenLinkSet() }
func (i *Instance) DiscardLinkSet(ctx context.Context) error        { return i.upgrader.DiscardLinkSet(ctx) }

// Rollbacks.

func (i *Instance) Restore(ctx context.Context, plan restored.Plan) error {
	return i.staging.Restore(ctx, plan)
}
func (i *Instance) Restored() *api.RestoredCopy              { return i.staging.Restored() }
func (i *Instance) RestoredDir() string                      { return i.staging.RestoredDir() }
func (i *Instance) RestoredCrowds() bool                     { return i.staging.RestoredCrowds() }
func (i *Instance) CheckRestored(r *api.RestoredCopy) error  { return i.staging.CheckRestored(r) }
func (i *Instance) ElectRestored() error                     { return i.staging.ElectRestored() }
func (i *Instance) ForgetRestored() error                    { return i.staging.ForgetRestored() }
func (i *Instance) RemoveRestored(ctx context.Context) error { return i.staging.RemoveRestored(ctx) }

// Users' databases and roles.

func (i *Instance) EnsureApp(ctx context.Context, app databases.App) error {
	return i.databases.EnsureApp(ctx, app)
}
func (i *Instance) Apps() apps.Server       { return i.databases.Apps() }
func (i *Instance) ChartApp() databases.App { return i.databases.ChartApp() }
func (i *Instance) PoolerRoles(ctx context.Context) (roles []databases.PoolerRole, err error) {
	return i.databases.PoolerRoles(ctx)
}
func (i *Instance) HasFreeConnection(ctx context.Context) (free bool, err error) {
	return i.databases.HasFreeConnection(ctx)
}
func (i *Instance) LongTransactions(ctx context.Context) ([]string, error) {
	return i.databases.LongTransactions(ctx)
}
func (i *Instance) HasRunningJob(ctx context.Context) (bool, error) {
	return i.databases.HasRunningJob(ctx)
}
func (i *Instance) Subscriptions(ctx context.Context) ([]string, error) {
	return i.databases.Subscriptions(ctx)
}
func (i *Instance) EndSessions(ctx context.Context, role string) (ended int, known bool, err error) {
	return i.databases.EndSessions(ctx, role)
}
func (i *Instance) Dependencies(ctx context.Context) (all databases.Dependencies, err error) {
	return i.databases.Dependencies(ctx)
}
func (i *Instance) LoadExtensions(ctx context.Context) (problem string, err error) {
	return i.databases.LoadExtensions(ctx)
}
func (i *Instance) ReportDependencies(problem string, incompatible bool) {
	i.checker.ReportDependencies(problem, incompatible)
}
func (i *Instance) UnloggedTables(ctx context.Context) ([]string, error) {
	return i.databases.UnloggedTables(ctx)
}
func (i *Instance) ValuedUnloggedTables(ctx context.Context) ([]string, error) {
	return i.databases.ValuedUnloggedTables(ctx)
}
func (i *Instance) LogicalSlots(ctx context.Context) (atRisk, synced []string, err error) {
	return i.slots.LogicalSlots(ctx)
}
func (i *Instance) AllUnloggedTables(ctx context.Context) ([]string, error) {
	return i.databases.AllUnloggedTables(ctx)
}
func (i *Instance) LastReplayedCommit(ctx context.Context) (at time.Time) {
	return i.databases.LastReplayedCommit(ctx)
}

// Health and load.

func (i *Instance) Overloaded() bool               { return i.env.Overloaded() }
func (i *Instance) Attend()                        { i.env.PollFast() }
func (i *Instance) Unproven() api.Unproven         { return i.prober.Unproven() }
func (i *Instance) BusySessions() string           { return i.maintainer.BusySessions() }
func (i *Instance) Yield(ctx context.Context) bool { return i.hostLoad.Yield(ctx) }
func (i *Instance) SetVerdicts(v cluster.View) {
	i.prober.SetVerdicts(v)
	i.reserve.SetView(v.Space)
}
