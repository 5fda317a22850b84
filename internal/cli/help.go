package cli

import (
	"slices"

	"github.com/spf13/cobra"
)

const rootHelp = `holdfast runs PostgreSQL on fast local disks, with quorum replication, automatic failover and
continuous backups. It replicates SQLite to a bucket, with standbys and failover.
It also measures what your storage costs each commit, and tests what a setup loses in a power cut.`

const rootExample = `  holdfast demo                                 # compare setups and cut their power
  holdfast measure disk /var/lib/postgresql     # measure fsync latency
  holdfast cluster init orders --node a=10.0.0.1 --node b=10.0.0.2 --node c=10.0.0.3 --archive s3://backups/pg`

// jobs groups the top-level commands in --help. A command that is not listed
// here belongs to the group "run".
var jobs = []struct {
	id, title string
	commands  []string
}{
	{"measure", "Measure and choose a setup:", []string{"measure", "diagnose", "advise", "check"}},
	{"setup", "Set up a cluster and connect to it:", []string{"cluster", "node", "config", "cert", "notify", "proxy", "dsn"}},
	{"run", "Operate a cluster:", nil},
	{"data", "Back up, restore and move data:", []string{"backup", "restore", "branch", "import", "upgrade"}},
	{"sqlite", "Run SQLite:", []string{"sqlite"}},
	{"prove", "Prove what survives a failure:", []string{"demo", "lab", "simdisk"}},
	{"other", "Other commands:", []string{"version"}},
}

func groupByJob(root *cobra.Command) {
	for _, cmd := range root.Commands() {
		cmd.GroupID = "run"
	}
	for _, job := range jobs {
		root.AddGroup(&cobra.Group{ID: job.id, Title: job.title})
		for _, cmd := range root.Commands() {
			if slices.Contains(job.commands, cmd.Name()) {
				cmd.GroupID = job.id
			}
		}
	}
	root.SetHelpCommandGroupID("other")
	root.SetCompletionCommandGroupID("other")
}
