package instance

import (
	"github.com/holdfast-db/holdfast/internal/node/instance/catchup"
	"github.com/holdfast-db/holdfast/internal/node/instance/certs"
	"github.com/holdfast-db/holdfast/internal/node/instance/conversion"
	"github.com/holdfast-db/holdfast/internal/node/instance/databases"
	"github.com/holdfast-db/holdfast/internal/node/instance/datadir"
	"github.com/holdfast-db/holdfast/internal/node/instance/hostload"
	"github.com/holdfast-db/holdfast/internal/node/instance/lifecycle"
	"github.com/holdfast-db/holdfast/internal/node/instance/localwal"
	"github.com/holdfast-db/holdfast/internal/node/instance/maintainer"
	"github.com/holdfast-db/holdfast/internal/node/instance/observed"
	"github.com/holdfast-db/holdfast/internal/node/instance/peer"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgconf"
	"github.com/holdfast-db/holdfast/internal/node/instance/postmaster"
	"github.com/holdfast-db/holdfast/internal/node/instance/probe"
	"github.com/holdfast-db/holdfast/internal/node/instance/rebuild"
	"github.com/holdfast-db/holdfast/internal/node/instance/reconfig"
	"github.com/holdfast-db/holdfast/internal/node/instance/startcheck"
)

// These names stay until their users import the parts.
var AlarmAgentSQL = maintainer.AlarmAgentSQL
var AlarmExtensionMissing = databases.AlarmExtensionMissing
var AlarmLoginsFail = maintainer.AlarmLoginsFail
var AlarmPreloadFails = maintainer.AlarmPreloadFails
var AlarmReadOnly = maintainer.AlarmReadOnly
var AlarmStartFailed = lifecycle.AlarmStartFailed

type App = databases.App
type CatchUp = catchup.Progress

var CheckHBA = pgconf.CheckHBA
var CheckSettings = pgconf.CheckSettings

type Conversion = conversion.Conversion
type Copy = rebuild.Copy
type Crash = postmaster.Crash
type Credential = certs.Credential
type Endpoint = peer.Endpoint

var ErrNoCatchUp = catchup.ErrNoCatchUp
var ErrNotRestored = localwal.ErrNotRestored
var FindSetAside = datadir.FindSetAside

type Images = rebuild.Images

var IsManaged = datadir.IsManaged
var LowerBusySessions = hostload.LowerBusySessions

type Own = pgconf.Own

const ProbesFail = probe.ProbesFail

type Refusal = startcheck.Refusal
type Replay = observed.Replay

var Restore = localwal.Restore
var SetAside = datadir.SetAside

const SetAsideSuffix = datadir.SetAsideSuffix

type SettingsReport = reconfig.SettingsReport
type SettingsStatus = reconfig.SettingsStatus

const TrivialBacklog = observed.TrivialBacklog

type Unproven = probe.Unproven
type UpgradeCheck = conversion.UpgradeCheck

var WatchBusyPrimary = hostload.WatchBusyPrimary
