package setupcmd

import (
	"github.com/spf13/pflag"

	"github.com/holdfast-db/holdfast/internal/provision/clusterdir"
)

// sshFlags adds the options that a cluster's directory remembers.
func sshFlags(f *pflag.FlagSet, g *clusterdir.Given) {
	f.StringToStringVar(&g.Targets, "ssh", nil, "a node's ssh destination, as `NODE=[USER@]HOST`, if it is not the member's address")
	f.Var(optionalString{&g.SSHUser}, "ssh-user", "`login` for hosts without --ssh (default: your ssh configuration's)")
	f.Var(optionalString{&g.SSHConfig}, "ssh-config", "ssh configuration `file` in place of ~/.ssh/config")
}

// optionalString stays nil unless its flag is given.
type optionalString struct{ value **string }

func (o optionalString) Set(value string) error {
	*o.value = &value
	return nil
}

func (optionalString) String() string { return "" }
func (optionalString) Type() string   { return "string" }
