package instance

import (
	"context"
	"io"
	"net"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/infra/pki"
	"github.com/holdfast-db/holdfast/internal/node/instance/catchup"
	"github.com/holdfast-db/holdfast/internal/node/instance/conversion"
	"github.com/holdfast-db/holdfast/internal/node/instance/databases"
	"github.com/holdfast-db/holdfast/internal/node/instance/gateway"
	"github.com/holdfast-db/holdfast/internal/node/instance/observed"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgconf"
	"github.com/holdfast-db/holdfast/internal/node/instance/postmaster"
	"github.com/holdfast-db/holdfast/internal/node/instance/probe"
	"github.com/holdfast-db/holdfast/internal/node/instance/reconfig"
)

// databases
func (i *Instance) EnsureApp(ctx context.Context, app databases.App) error {
	return i.databases.EnsureApp(ctx, app)
}

// config
func (i *Instance) HasArchiveCommand() bool { return i.config.HasArchiveCommand() }

// walFiles
func (i *Instance) QueueForArchiver(name string) error { return i.walFiles.QueueForArchiver(name) }

// catchUp
func (i *Instance) CatchingUp() *catchup.Progress { return i.catchUp.CatchingUp() }

// checker
func (i *Instance) ReportNodeFile(err error) { i.checker.ReportNodeFile(err) }

// settings
func (i *Instance) ClusterSettings() cluster.Settings { return i.settings.ClusterSettings() }

// settings
func (i *Instance) SetClusterSettings(s cluster.Settings) { i.settings.SetClusterSettings(s) }

// prober
func (i *Instance) Unproven() probe.Unproven { return i.prober.Unproven() }

// checker
func (i *Instance) CheckRestart(ctx context.Context) error { return i.checker.CheckRestart(ctx) }

// checker
func (i *Instance) ConfigFiles() map[string][]byte { return i.checker.ConfigFiles() }

// postmaster
func (i *Instance) LastCrash() *postmaster.Crash { return i.postmaster.LastCrash() }

// data
func (i *Instance) Adopted() bool { return i.data.Adopted() }

// postmaster
func (i *Instance) ServerPID() int { return i.postmaster.ServerPID() }

// databases
func (i *Instance) Dependencies(ctx context.Context) (all databases.Dependencies, err error) {
	return i.databases.Dependencies(ctx)
}

// checker
func (i *Instance) ReportDependencies(problem string) { i.checker.ReportDependencies(problem) }

// certs
func (i *Instance) Gateway() *gateway.Gateway { return i.certs.Gateway() }

// data
func (i *Instance) Identity(ctx context.Context) (system string, history []cluster.Branch, err error) {
	return i.data.Identity(ctx)
}

// prober
func (i *Instance) SetVerdicts(v cluster.View) { i.prober.SetVerdicts(v) }

// maintainer
func (i *Instance) BusySessions() string { return i.maintainer.BusySessions() }

// hostLoad
func (i *Instance) Yield(ctx context.Context) { i.hostLoad.Yield(ctx) }

// lifecycle
func (i *Instance) CheckBinary(ctx context.Context) error { return i.lifecycle.CheckBinary(ctx) }

// lifecycle
func (i *Instance) RestartStandby(ctx context.Context) error { return i.lifecycle.RestartStandby(ctx) }

// lifecycle
func (i *Instance) StopCleanly(ctx context.Context, within time.Duration) error {
	return i.lifecycle.StopCleanly(ctx, within)
}

// databases
func (i *Instance) PoolerRoles(ctx context.Context) (roles []databases.PoolerRole, err error) {
	return i.databases.PoolerRoles(ctx)
}

// databases
func (i *Instance) HasFreeConnection(ctx context.Context) (free bool, err error) {
	return i.databases.HasFreeConnection(ctx)
}

// databases
func (i *Instance) EndSessions(ctx context.Context, role string) (ended int, known bool, err error) {
	return i.databases.EndSessions(ctx, role)
}

// config
func (i *Instance) TrustsLocalTCP() bool { return i.config.TrustsLocalTCP() }

// config
func (i *Instance) Rejects(from net.IP) bool { return i.config.Rejects(from) }

// syncRep
func (i *Instance) QuorumLSN(ctx context.Context, c *pgx.Conn, r cluster.ClusterState) (cluster.LSN, error) {
	return i.syncRep.QuorumLSN(ctx, c, r)
}

// settings
func (i *Instance) Renew(ctx context.Context, own pgconf.Own) (waiting []string, err error) {
	return i.settings.Renew(ctx, own)
}

// rebuilder
func (i *Instance) SetFullCopy(full bool) error { return i.rebuilder.SetFullCopy(full) }

// rebuilder
func (i *Instance) ServeRepair(ctx context.Context, request io.Reader, response io.Writer) error {
	return i.rebuilder.ServeRepair(ctx, request, response)
}

// settings
func (i *Instance) RevokeReplication(ctx context.Context, slots []string) error {
	return i.settings.RevokeReplication(ctx, slots)
}

// databases
func (i *Instance) LastReplayedCommit(ctx context.Context) (at time.Time) {
	return i.databases.LastReplayedCommit(ctx)
}

// walFiles
func (i *Instance) SavedWAL() (dir string, bytes int64) { return i.walFiles.SavedWAL() }

// staging
func (i *Instance) TablespacePrefix() string { return i.staging.TablespacePrefix() }

// syncRep
func (i *Instance) SwitchSegment(ctx context.Context) error { return i.syncRep.SwitchSegment(ctx) }

// settings
func (i *Instance) UpdateCertificates(server *pki.ServerCertificate) error {
	return i.settings.UpdateCertificates(server)
}

// certs
func (i *Instance) ReplicationCAExpiry() time.Time { return i.certs.Expiry() }

// settings
func (i *Instance) SettingsStatus() reconfig.SettingsStatus { return i.settings.SettingsStatus() }

// settings
func (i *Instance) ReportSettings(ctx context.Context, revision uint64) (reconfig.SettingsReport, error) {
	return i.settings.ReportSettings(ctx, revision)
}

// settings
func (i *Instance) TrySettings(ctx context.Context, next cluster.Settings) (problems []string, err error) {
	return i.settings.TrySettings(ctx, next)
}

// settings
func (i *Instance) TryNodeConfig(ctx context.Context, next pgconf.Own) error {
	return i.settings.TryNodeConfig(ctx, next)
}

// databases
func (i *Instance) UnloggedTables(ctx context.Context) ([]string, error) {
	return i.databases.UnloggedTables(ctx)
}

// databases
func (i *Instance) AllUnloggedTables(ctx context.Context) ([]string, error) {
	return i.databases.AllUnloggedTables(ctx)
}

// upgrader
func (i *Instance) Analyze(ctx context.Context) error { return i.upgrader.Analyze(ctx) }

// upgrader
func (i *Instance) PrepareUpgrade(ctx context.Context, bin string, rehearse bool) (*conversion.Conversion, conversion.UpgradeCheck) {
	return i.upgrader.PrepareUpgrade(ctx, bin, rehearse)
}

// data
func (i *Instance) HasOtherMajor() bool { return i.data.HasOtherMajor() }

// staging
func (i *Instance) Conversion() (_ cluster.Incarnation, found bool) { return i.staging.Conversion() }

// staging
func (i *Instance) DiscardConversion() error { return i.staging.DiscardConversion() }

// lifecycle
func (i *Instance) FlushReplay(ctx context.Context) error { return i.lifecycle.FlushReplay(ctx) }

// upgrader
func (i *Instance) HasLinkSet() bool { return i.upgrader.HasLinkSet() }

// upgrader
func (i *Instance) OffersLinks() bool { return i.upgrader.OffersLinks() }

// upgrader
func (i *Instance) OpenLinkSet() (io.ReadCloser, error) { return i.upgrader.OpenLinkSet() }

// upgrader
func (i *Instance) DiscardLinkSet(ctx context.Context) error { return i.upgrader.DiscardLinkSet(ctx) }

// Replay returns the latest measurements of replay. It does not block.
func (i *Instance) Replay() *observed.Replay { return i.observed.ReplayStatus(i.config.CommitDelay()) }

// Connect opens an agent session, which the caller must close.
func (i *Instance) Connect(ctx context.Context) (*pgx.Conn, error) { return i.sessions.Connect(ctx) }

// ServerRoots returns the CAs that verify this server's certificate, in PEM.
func (i *Instance) ServerRoots() []byte { return i.certs.ServerRoots() }

// DataDir returns the data directory, with symbolic links resolved.
func (i *Instance) DataDir() string { return i.cfg.DataDir }

// AsPostgres runs fn with the file permissions of the Postgres user.
func (i *Instance) AsPostgres(fn func() error) error { return i.env.User.As(fn) }

// Major returns the major version of the programs that the instance runs.
func (i *Instance) Major() int { return i.env.Major }
