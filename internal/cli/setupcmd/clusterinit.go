package setupcmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/provision/clustergen"
	"github.com/holdfast-db/holdfast/internal/provision/deploy"
	"github.com/holdfast-db/holdfast/internal/provision/inherit"
	"github.com/holdfast-db/holdfast/internal/text/shellword"
)

type clusterInit struct {
	spec            clustergen.Spec
	layout          clustergen.Layout
	nodes           []string
	out, memory     string
	notify          string
	port, agentPort int
	archives        initArchiveFlags
	asJSON          bool
	given           func(flag string) bool
	modeReason      string // why the default is not required
}

// Generated is what `cluster init` and `cluster join` print with --json.
type Generated struct {
	Cluster string          `json:"cluster"`
	Dir     string          `json:"dir"`
	CAKey   string          `json:"ca_key"`
	Nodes   []generatedNode `json:"nodes"`

	Mode       string `json:"mode,omitempty"`        // empty if the first node takes it from the archive
	ModeReason string `json:"mode_reason,omitempty"` // why the default is not required

	Description *inherit.Result `json:"description,omitempty"` // with --from-archive
}

type generatedNode struct {
	Node    string `json:"node"`
	Address string `json:"address"`
	Dir     string `json:"dir"`
	CopyTo  string `json:"copy_to"` // the directory on its host
}

// NewClusterInitCmd returns `cluster init`.
func NewClusterInitCmd(env command.Env) *cobra.Command {
	var o clusterInit
	cmd := &cobra.Command{
		Use:   "init NAME --node NAME=ADDRESS …",
		Short: "Generate the configuration and certificates of a new cluster",
		Long: "Write one directory per node with its node.yaml, certificate and key, then print the steps that\n" +
			"start the cluster. No host is contacted. It needs --archive URL, or --archive none.\n\n" +
			"With --from-archive, the old cluster's description in that archive replaces the defaults, and the\n" +
			"command prints what differs. Flags override it.\n\n" +
			"Options after a node's address:\n" +
			"  zone=ZONE    its failure domain\n" +
			"  witness      votes in Raft and runs no Postgres\n" +
			"  reader       a read replica: never synchronous, never promoted automatically\n" +
			"  priority=N   failover priority; higher wins",
		Example: "  holdfast cluster init orders --node a=10.0.0.1 --node b=10.0.0.2 --node c=10.0.0.3 --memory 16GB --archive s3://backups/pg",
		Args:    command.WantArgs(1, 1),
		RunE: func(cmd *cobra.Command, args []string) error {
			o.given = cmd.Flags().Changed
			return runClusterInit(cmd.Context(), env, o, args[0])
		},
	}
	f := cmd.Flags()
	f.StringArrayVar(&o.nodes, "node", nil, "a member: NAME=ADDRESS[,zone=ZONE][,witness][,reader][,priority=N]")
	f.StringVar(&o.out, "out", "", "output directory (default ./NAME)")
	f.StringVar(&o.layout.Etc, "etc", "", "configuration directory on each host (default /etc/holdfast/NAME)")
	f.StringVar(&o.layout.State, "state", "", "agent state directory on each host (default /var/lib/holdfast/NAME)")
	f.StringVar(&o.layout.Run, "run", "", "runtime directory on each host, on tmpfs (default /run/holdfast/NAME)")
	f.StringVar(&o.layout.Data, "data", "", "Postgres data directory on each host (default /var/lib/postgresql/holdfast/NAME)")
	f.StringVar(&o.layout.Bin, "bin", "", "directory of the Postgres binaries on each host (default: detected)")
	f.StringVar(&o.layout.User, "user", "postgres", "system user that runs Postgres when the agent is root")
	f.StringVar(&o.spec.Mode, "mode", "", "with no standby left: required (block commits; the default if any one host can be spared) or preferred (asynchronous after 10 s)")
	f.StringVar(&o.spec.Profile, "profile", config.ProfileDefault, "failure detection timeouts: default, fast (half as long) or patient (tolerates a 3 s pause of a host)")
	f.IntVar(&o.spec.K, "k", 1, "number of standbys that must flush each commit")
	crossZoneFlag(cmd, &o.spec.CrossZone, " (default true if the members have zones)")
	f.IntVar(&o.port, "port", 5432, "Postgres port")
	f.IntVar(&o.agentPort, "agent-port", 7400, "port for traffic between agents")
	f.IntVar(&o.layout.HTTPPort, "http-port", 7480, "port for health checks and metrics, on 127.0.0.1")
	f.StringArrayVar(&o.spec.HBA, "hba", nil, "pg_hba.conf rule for clients; repeatable (default: password logins with TLS from the members' subnet and private network)")
	f.StringVar(&o.memory, "memory", "", "RAM of each host, such as 16GB, to size shared_buffers and other memory settings")
	f.StringVar(&o.notify, "notify", "", command.NotifyFileUsage)
	f.BoolVar(&o.asJSON, "json", false, "print JSON")
	o.archives.register(cmd)
	_ = cmd.MarkFlagRequired("node")
	return cmd
}

// crossZoneFlag adds --cross-zone. *value stays nil unless the flag is given.
func crossZoneFlag(cmd *cobra.Command, value **bool, note string) {
	cmd.Flags().BoolFunc("cross-zone", "make commits wait for a standby outside the primary's zone"+note, func(s string) error {
		on, err := strconv.ParseBool(s)
		if err != nil {
			return errors.New("use true or false")
		}
		*value = &on
		return nil
	})
}

func runClusterInit(ctx context.Context, env command.Env, o clusterInit, name string) error {
	if err := config.CheckClusterName(name); err != nil {
		return err
	}
	o.spec.Name, o.out, o.layout = name, cmp.Or(o.out, name), o.layout.WithDefaultPaths(name)
	if err := o.archives.apply(&o.spec); err != nil {
		return err
	}
	inherited := inherit.Read(ctx, o.archives.from.Options, o.archives.to.Options, o.archives.recovery.Options.Target)
	if err := o.completeSpec(inherited); err != nil {
		return err
	}
	if !o.given("archive") {
		return errNoArchive
	}
	if err := o.spec.Write(o.out); errors.Is(err, clustergen.ErrExists) {
		return command.WithCode(command.ExitRefused, fmt.Errorf("%w and keys are never overwritten: choose another directory with --out", err))
	} else if err != nil {
		return err
	}
	text := initSteps(o)
	if inherited != nil {
		text += inherited.Text()
	}
	if inherited != nil && len(inherited.Packages())+len(inherited.Locales()) > 0 {
		if err := deploy.SaveExtensions(o.out, inherited.Packages(), inherited.Locales()); err != nil {
			return fmt.Errorf("save the old cluster's extensions: %w: remove %s and try again", err, o.out)
		}
	}
	if len(o.nodes) < 3 {
		fmt.Fprintln(env.Stderr, "Warning: automatic failover needs at least three members (a witness counts).")
	}
	result := Generated{Cluster: name, Dir: o.out, CAKey: clustergen.CAKeyPath(o.out), Mode: o.mode(), ModeReason: o.modeReason, Description: inherited}
	for _, n := range o.spec.Nodes {
		result.Nodes = append(result.Nodes, generatedNode{n.Name, n.Address, filepath.Join(o.out, n.Name), o.layout.Etc})
	}
	return command.PrintJSONOrText(env.Stdout, o.asJSON, result, text)
}

// completeSpec adds the members and the settings to o.spec. inherited may be nil.
func (o *clusterInit) completeSpec(inherited *inherit.Result) (err error) {
	described := inherited != nil && inherited.Read
	heir := inherit.Cluster{Spec: &o.spec, Out: o.out, Memory: o.memory, Given: o.given}
	if described {
		inherited.Ports(heir, &o.port, &o.agentPort, &o.layout.HTTPPort)
	}
	for _, s := range o.nodes {
		m, err := clustergen.ParseMember(s, o.port, o.agentPort)
		if err != nil {
			return err
		}
		o.spec.Nodes = append(o.spec.Nodes, clustergen.Node{Member: m, Layout: o.layout})
	}
	if o.spec.HBA == nil {
		o.spec.HBA = clustergen.DefaultHBA(o.spec.Nodes)
	}
	if o.spec.Notify, err = command.LoadNotify(o.notify); err != nil {
		return err
	}
	if o.memory != "" {
		if o.spec.Settings, err = clustergen.MemorySettings(o.memory); err != nil {
			return fmt.Errorf("--memory: %w", err)
		}
	}
	if described {
		if err := inherited.Apply(heir); err != nil {
			return err
		}
	} else if inherited != nil && !inherited.Absent {
		return nil // the first node can read the old cluster's mode
	}
	return o.chooseMode()
}

// chooseMode sets the default, unless --mode or the old cluster has given one.
func (o *clusterInit) chooseMode() error {
	if o.spec.Mode != "" {
		return nil
	}
	c, err := o.spec.Config()
	if err != nil {
		return fmt.Errorf("invalid configuration: %w", err)
	}
	mode, whyNot := c.DefaultMode()
	if whyNot == "" { // in node.yaml, preferred would count as a choice
		o.spec.Mode = mode
	}
	o.modeReason = whyNot
	return nil
}

// mode returns the mode in which the cluster will start, or "" if the archive decides.
func (o *clusterInit) mode() string {
	if o.modeReason != "" {
		return config.ModePreferred
	}
	return o.spec.Mode
}

// modeAdvice says what the mode means for commits, and why a default is not required.
func (o *clusterInit) modeAdvice() string {
	const preferred = "The mode is preferred: without a standby, commits go on, and are on one disk."
	switch {
	case o.mode() == "":
		return "The first node takes the mode from the old cluster's archive."
	case strings.EqualFold(o.spec.Mode, config.ModeRequired):
		return "The mode is required: without enough standbys, commits wait, and are never on one disk only."
	case o.modeReason == "":
		return preferred
	}
	return preferred + "\nMode required is the default only if commits survive the loss of any one host:\n" + o.modeReason +
		".\nThe mode becomes required once that has been so for a day, or with `holdfast cluster set --mode required`."
}

// initSteps explains how to start the generated cluster.
func initSteps(o clusterInit) string {
	var b strings.Builder
	p := func(format string, a ...any) { fmt.Fprintf(&b, format+"\n", a...) }
	etc := o.layout.Etc
	p("Created %s with one directory per node and the CA key %s.", o.out, clustergen.CAKeyPath(o.out))
	p("Keep it safe: you need it to replace a host, and anyone with the CA key can join the cluster.")
	canDeploy := filepath.Dir(etc) == "/etc/holdfast"
	if canDeploy {
		p("\nTo install and start it on Debian or Ubuntu hosts, run:\n\n  holdfast cluster deploy %s", shellword.Join(o.out))
	}
	p("\n%s\n\n%s", o.modeAdvice(), archiveAdvice(o.spec))
	p("\nClients may connect by these rules (postgres.hba in each node.yaml):\n\n  %s", strings.Join(o.spec.HBA, "\n  "))
	if slices.ContainsFunc(o.spec.HBA, func(l string) bool { return slices.Contains(strings.Fields(l), "samenet") }) {
		p("\nOther clients get \"no pg_hba.conf entry\". To allow them,\n" +
			"add a rule such as `hostssl all all 203.0.113.7/32 scram-sha-256` before you install the hosts.")
	}
	if !o.spec.Notify.Enabled() {
		p("\nGive --notify here or to `cluster deploy`, or nobody is told of alarms; see docs/notifications.md.")
	}
	if o.memory == "" && o.spec.FromArchive.URL == "" { // a restore brings its settings along
		p("\nWithout --memory, Postgres keeps its small default memory settings (shared_buffers = 128MB).")
	}
	if canDeploy {
		p("\nOnly if you do not use `cluster deploy`, set up the hosts by hand:")
	}
	p("\n1. Install holdfast and PostgreSQL on each host, then copy the node directories:\n")
	for _, n := range o.spec.Nodes {
		host, _, _ := net.SplitHostPort(n.Address)
		scpHost := host
		if strings.Contains(host, ":") {
			scpHost = "[" + host + "]"
		}
		p("  ssh root@%s mkdir -p %s && scp -r %s/%s/. root@%s:%s/", host, etc, shellword.Join(o.out), n.Name, scpHost, etc)
	}
	p("\n2. On each host, as root:\n\n  holdfast node --config %s/node.yaml --check", etc)
	if unit := filepath.Base(etc); etc == "/etc/holdfast/"+unit {
		p("  systemctl enable --now --no-block holdfast-node@%s\n  # without systemd: holdfast node --config %s/node.yaml", unit, etc)
	} else {
		p("  holdfast node --config %s/node.yaml", etc)
	}
	p("\n3. The first node %s and the others clone it. Check on any host:\n\n  holdfast status --config %s/node.yaml",
		firstNodeAction(o.spec, o.archives.recovery.Options.Target), etc)
	return b.String()
}
