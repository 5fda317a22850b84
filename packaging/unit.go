// Package packaging embeds the files that holdfast installs on hosts.
package packaging

import _ "embed"

// NodeUnit is the systemd unit holdfast-node@.service.
//
//go:embed holdfast-node@.service
var NodeUnit string

// Needrestart is a file for /etc/needrestart/conf.d that exempts holdfast's units.
//
//go:embed needrestart.conf
var Needrestart string
