// Package packaging embeds the files that holdfast installs on hosts.
package packaging

import (
	_ "embed"
	"slices"
	"time"
)

// NodeUnit is the systemd unit holdfast-node@.service.
//
//go:embed holdfast-node@.service
var NodeUnit string

// ProxyUnit is the systemd unit holdfast-proxy@.service.
//
//go:embed holdfast-proxy@.service
var ProxyUnit string

// PatchUnit is the systemd unit through which an agent runs apt.
//
//go:embed holdfast-patch@.service
var PatchUnit string

// PatchUnitName is the file name of PatchUnit.
const PatchUnitName = "holdfast-patch@.service"

// DeployHold is the file that `cluster deploy --upgrade` keeps touching on each host. No agent
// installs a minor release for DeployHoldLasts after its time. Its content means nothing.
const (
	DeployHold      = "/run/holdfast-deploy.hold"
	DeployHoldLasts = 4 * time.Minute
)

// Needrestart is a file for /etc/needrestart/conf.d that exempts holdfast's units.
//
//go:embed needrestart.conf
var Needrestart string

// nodeUnitSums has the SHA-256 of each version of NodeUnit that was ever released. Only add to it.
var nodeUnitSums = []string{
	"a10c25098b71edfad207d7861a3f661e9af8135b4fc1b9e3a578877697009af3",
	"474bd2b6633e11e8b5318e24f79824b3c56e3fa63c327e438454cdebacc7fee8",
	"d160cd7014d4c847b14433398064c503a14ea65f757b1bb154387f05aabf2a0e",
}

// IsUneditedNodeUnit reports whether a file with this SHA-256 is the NodeUnit of some release.
func IsUneditedNodeUnit(sum string) bool { return slices.Contains(nodeUnitSums, sum) }
