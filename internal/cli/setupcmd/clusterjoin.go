package setupcmd

import (
	"errors"
	"fmt"
	"net"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"

	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/provision/clusterdir"
	"github.com/holdfast-db/holdfast/internal/provision/clustergen"
	"github.com/holdfast-db/holdfast/internal/text/shellword"
)

func newClusterJoinCmd(env command.Env) *cobra.Command {
	var j clustergen.Join
	var nodes []string
	var asJSON bool
	cmd := &cobra.Command{
		Use:   "join DIR --node NAME=ADDRESS …",
		Short: "Add a member to a running cluster",
		Long: "Write the node.yaml and certificate of a new member into DIR, the output of `holdfast cluster init`.\n" +
			"Run it on the machine that has the CA key; no host is contacted. When the new agent starts, it joins\n" +
			"the cluster, copies the data and becomes a standby. The other members need no change or restart.\n\n" +
			"Paths, ports and settings are copied from another node.yaml in DIR, or from --from. `holdfast cluster\n" +
			"deploy` then installs the member, with the running cluster's archive and notify sections.",
		Example: "  holdfast cluster join orders --node d=10.0.0.4 --node e=10.0.0.5\n  holdfast cluster join orders --node w=10.0.0.9,witness",
		Args:    command.WantArgs(1, 1),
		RunE: func(_ *cobra.Command, args []string) error {
			j.Dir = clusterdir.Find(args[0])
			result, text := Generated{Dir: j.Dir, CAKey: clustergen.CAKeyPath(j.Dir)}, env.Stdout
			if asJSON {
				text = env.Stderr
			}
			for _, spec := range nodes {
				c, err := j.Write(spec)
				if errors.Is(err, clustergen.ErrExists) {
					return command.WithCode(command.ExitRefused, err)
				} else if err != nil {
					return err
				}
				if j.Replace {
					if err := clusterdir.ForgetMember(j.Dir, c.Node); err != nil {
						return err
					}
				}
				fmt.Fprintln(text, joinSteps(j.Dir, c))
				self, _ := c.Self()
				result.Cluster, result.Nodes = c.Cluster, append(result.Nodes, generatedNode{c.Node, self.Address, filepath.Join(j.Dir, c.Node), c.Identity})
			}
			return command.PrintJSONOrText(env.Stdout, asJSON, result, "A node joins when its agent starts. Follow it with `holdfast status`, then give clients the new `holdfast dsn`.\n")
		},
	}
	f := cmd.Flags()
	f.StringArrayVar(&nodes, "node", nil, "a new member: NAME=ADDRESS[,zone=ZONE][,witness][,reader][,priority=N]")
	f.BoolVar(&j.Replace, "replace", false, "issue a new certificate for the name of a removed member")
	f.StringVar(&j.From, "from", "", "a member's node.yaml to copy (default: the newest in DIR)")
	f.StringVar(&j.Layout.Etc, "etc", "", "configuration directory on the new host")
	f.StringVar(&j.Layout.State, "state", "", "agent state directory on the new host")
	f.StringVar(&j.Layout.Run, "run", "", "runtime directory on the new host, on tmpfs")
	f.StringVar(&j.Layout.Data, "data", "", "Postgres data directory on the new host")
	f.StringVar(&j.Layout.Bin, "bin", "", "directory of the Postgres binaries on the new host")
	f.StringVar(&j.Layout.User, "user", "", "system user that runs Postgres when the agent is root")
	f.StringVar(&j.Memory, "memory", "", "RAM of the new host, such as 64GB, to size the memory settings")
	f.IntVar(&j.Port, "port", 0, "Postgres port")
	f.IntVar(&j.AgentPort, "agent-port", 0, "port for traffic between agents")
	f.IntVar(&j.Layout.HTTPPort, "http-port", 0, "port for health checks and metrics, on 127.0.0.1")
	f.BoolVar(&asJSON, "json", false, "print JSON")
	_ = cmd.MarkFlagRequired("node")
	return cmd
}

// joinSteps explains how to start a new member.
func joinSteps(dir string, c *config.Node) string {
	self, _ := c.Self()
	host, _, _ := net.SplitHostPort(self.Address)
	scpHost := self.Address[:strings.LastIndex(self.Address, ":")] // keeps the brackets of an IPv6 address
	start := "holdfast node --config " + c.Identity + "/node.yaml"
	check := start + " --check"
	if unit := filepath.Base(c.Identity); c.Identity == "/etc/holdfast/"+unit {
		start = "systemctl enable --now --no-block holdfast-node@" + unit
	}
	software := "holdfast and the cluster's PostgreSQL version"
	if self.Witness {
		software = "holdfast"
	}
	return fmt.Sprintf("Wrote %[1]s. Install %[2]s on %[3]s, then run:\n\n"+
		"  ssh root@%[3]s mkdir -p %[4]s && scp -r %[1]s/. root@%[5]s:%[4]s/\n  ssh root@%[3]s %[6]s\n  ssh root@%[3]s %[7]s\n",
		shellword.Join(filepath.Join(dir, c.Node)), software, host, c.Identity, scpHost, check, start)
}
