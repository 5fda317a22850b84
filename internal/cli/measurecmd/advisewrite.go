package measurecmd

import (
	"cmp"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"time"

	"github.com/spf13/cobra"

	"github.com/holdfast-db/holdfast/internal/advise"
	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/measure/audit/kubeaudit"
	"github.com/holdfast-db/holdfast/internal/text/termtext"
)

const exampleArchive = "s3://example-backups"

// exampleNodes have addresses that are reserved for documentation (RFC 5737).
var exampleNodes = []string{"a=192.0.2.1", "b=192.0.2.2", "c=192.0.2.3"}

type adviseWriteFlags struct {
	dir, setup  string
	target      advise.Target
	nodes       []string
	clusterInit func(command.Env) *cobra.Command
}

func (o *adviseWriteFlags) register(cmd *cobra.Command) {
	f := cmd.Flags()
	f.StringVar(&o.dir, "write", "", "write the configuration and a study that verifies it to a new or empty `DIR`")
	f.StringVar(&o.setup, "setup", "", "write this setup instead of the recommended one")
	f.StringVar(&o.target.Name, "name", "db", "the database's name")
	f.StringVar(&o.target.Archive, "archive", "", "the backup bucket, as `s3://BUCKET/PREFIX`")
	f.StringVar(&o.target.Endpoint, "archive-endpoint", "", "the bucket's endpoint `URL` (default AWS)")
	f.StringArrayVar(&o.nodes, "node", nil, "a holdfast member, as `NAME=ADDRESS`; repeatable")
}

// run writes the files, if asked to, and returns what to tell the user.
func (o *adviseWriteFlags) run(advice *advise.Advice) (string, error) {
	name := cmp.Or(o.setup, advice.Recommended)
	option := advice.Option(name)
	switch {
	case o.dir == "":
		return "", nil
	case name == "":
		return "\nNothing was written. To write a setup that misses a need, add --setup NAME.\n", nil
	case option == nil:
		return "", fmt.Errorf("--setup %q: use a name from the table of `holdfast advise --engine %s`", name, advice.Needs.Engine)
	}
	message := fmt.Sprintf("\nWrote %s to %s. Follow the README.md there.\n", name, o.dir)
	if o.target.Archive == "" {
		o.target.Archive, o.target.Endpoint = exampleArchive, cmp.Or(o.target.Endpoint, "https://s3.example.com")
		message += "Its bucket is an example: give yours with --archive and --archive-endpoint.\n"
	}
	files, err := advice.Files(option, o.target)
	if err != nil {
		return "", err
	}
	if entries, _ := os.ReadDir(o.dir); len(entries) > 0 {
		return "", command.WithCode(command.ExitRefused, fmt.Errorf("%s is not empty, and files are never overwritten; choose another directory", o.dir))
	}
	if err := os.MkdirAll(o.dir, 0o755); err != nil {
		return "", err
	}
	if advice.NeedsClusterInit(option) {
		if o.nodes == nil {
			o.nodes = exampleNodes
			message += "Its addresses are examples: give yours with three --node NAME=ADDRESS.\n"
		}
		if err := o.initCluster(option.Cost.Servers); err != nil {
			return "", err
		}
	}
	for name, data := range files { // some will hold credentials
		if err := os.WriteFile(filepath.Join(o.dir, name), data, 0o600); err != nil {
			return "", command.InfraError(err)
		}
	}
	return message + findingsIn(o.dir), nil
}

// findingsIn names what `check kubernetes` finds in the written files, such as a bucket inside the cluster.
func findingsIn(dir string) string {
	var inventory kubeaudit.Inventory
	if err := inventory.ReadPath(dir); err != nil {
		return ""
	}
	findings := kubeaudit.Check(&inventory, time.Now()).Findings
	if len(findings) == 0 {
		return ""
	}
	return termtext.Fit("`holdfast check kubernetes` objects: "+findings[0].Problem+" "+findings[0].Fix, 3)
}

// initCluster runs `cluster init`, so that the cluster gets that command's defaults.
func (o *adviseWriteFlags) initCluster(servers int) error {
	if len(o.nodes) < servers {
		return fmt.Errorf("this setup needs %d members; give --node for each", servers)
	}
	args := []string{"--out=" + filepath.Join(o.dir, o.target.Name), "--archive=" + o.target.Archive, "--archive-endpoint=" + o.target.Endpoint}
	for _, node := range o.nodes {
		args = append(args, "--node="+node)
	}
	cmd := o.clusterInit(command.Env{Stdout: io.Discard, Stderr: io.Discard})
	if err := cmd.ParseFlags(args); err != nil {
		return err
	}
	return cmd.RunE(cmd, []string{o.target.Name})
}
