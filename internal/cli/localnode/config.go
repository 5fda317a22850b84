// Package localnode finds this host's node.yaml and calls its agent, for the commands of any group.
package localnode

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"path/filepath"

	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/config"
)

const ConfigFileUsage = "path to node.yaml (default: $HOLDFAST_CONFIG, then the only one in /etc/holdfast)"

// ConfigFile applies the defaults of ConfigFileUsage.
func ConfigFile(env command.Env, file string) string {
	if file = cmp.Or(file, env.Getenv("HOLDFAST_CONFIG")); file == "" {
		if found, _ := filepath.Glob("/etc/holdfast/*/node.yaml"); len(found) == 1 {
			return found[0]
		}
	}
	return file
}

// LoadConfig reads node.yaml from file, or from $HOLDFAST_CONFIG if file is empty.
func LoadConfig(env command.Env, file string) (*config.Node, error) {
	if file == "" {
		file = env.Getenv("HOLDFAST_CONFIG")
	}
	if file == "" {
		return nil, errors.New("no configuration given: use --config FILE or set HOLDFAST_CONFIG")
	}
	b, err := config.ReadFile(file)
	if err != nil {
		return nil, fmt.Errorf("read the configuration: %w", err)
	}
	if config.IsProxyFile(b) {
		return nil, fmt.Errorf("%s is a proxy's file: run this command on a member, with its node.yaml", file)
	}
	return config.ParseNode(file, b)
}

// LoadMember reads the node.yaml that ConfigFileUsage describes.
func LoadMember(env command.Env, file string) (*config.Node, error) {
	if file = ConfigFile(env, file); file == "" {
		return nil, errors.New("name the cluster's directory with --cluster DIR, or on a member its node.yaml with --config FILE")
	}
	return LoadConfig(env, file)
}

// Superuser needs no password on a member's socket, if the system user is root or Postgres's.
const Superuser = "holdfast"

// PostgresSocket returns the socket directory and the port of a member's Postgres.
func PostgresSocket(c *config.Node) (dir, port string, err error) {
	self, _ := c.Self()
	if self.Witness {
		return "", "", fmt.Errorf("%s is a witness, which runs no Postgres: use another member", c.Node)
	}
	_, port, err = net.SplitHostPort(self.Postgres)
	return c.Run, port, err
}
