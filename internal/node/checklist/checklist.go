// Package checklist judges whether a running cluster is fit for production. It does no I/O.
package checklist

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/infra/notify"
	"github.com/holdfast-db/holdfast/internal/measure/audit"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/instance/databases"
	"github.com/holdfast-db/holdfast/internal/postgres/hba"
)

// Facts is what the agents say.
type Facts struct {
	Status    api.Status
	Settings  api.SettingsList
	LostSlots []string // the logical slots that a failover loses
}

type checker struct {
	Facts
	report *audit.Report
}

// Check lists what keeps the cluster from being fit.
func Check(f Facts) *audit.Report {
	c := checker{f, audit.NewReport()}
	c.verdicts()
	c.replication()
	c.zones()
	c.losses()
	c.indexes()
	c.alerts()
	c.disks()
	c.settings()
	c.report.Skip("Hosts, firewall, keys, applications and drills", "they need a person; see docs/production.md")
	c.report.Summary = c.summary()
	return c.report
}

func (c checker) summary() string {
	switch cluster := "Cluster " + c.Status.Cluster; {
	case c.report.AtRisk:
		return cluster + " is not ready for production."
	case c.report.Undecided:
		return cluster + " could not be checked completely."
	case len(c.report.Findings) > 0:
		return cluster + " is ready for production, but has warnings."
	default:
		return cluster + " is ready for production."
	}
}

func (c checker) add(severity audit.Severity, check, object, problem, consequence, fix string, commands ...string) {
	c.report.Add(audit.Finding{Check: check, Severity: severity, Object: object, Problem: problem, Consequence: consequence, Fix: fix, Commands: commands})
}

func (c checker) unknown(what, why string) {
	c.report.Undecided = true
	c.report.Skip(what, why)
}

func (c checker) verdicts() {
	for _, v := range []struct {
		api.Verdict
		check, what, consequence string
	}{
		{c.Status.Writes(), "writes", "Writes fail", "The application cannot write."},
		{c.Status.Failover(), "failover", "Failover is not ready", "The loss of the primary stops writes."},
		{c.Status.Restore(), "restore", "A restore would fail", "A mistake, or the loss of every host, would be final."},
	} {
		switch v.Answer {
		case api.No:
			c.add(audit.Risk, v.check, c.Status.Cluster, v.what+": "+v.Why+".", v.consequence, "Follow what `holdfast status` says.")
		case api.Unknown:
			c.unknown(v.check, v.Why)
		case api.Yes:
		}
	}
	const unproven, verify = "Nothing proves that the current ones work.", "Verify one, and set archive.verify_every."
	switch a := c.Status.Archive; {
	case a.Backups == 0:
	case a.LastVerified.IsZero():
		c.add(audit.Warning, "never-verified", c.Status.Cluster, "No backup has been restored yet.", unproven, verify, "holdfast backup verify")
	case a.LastBackup.Sub(a.LastVerified) > verifiedWithin:
		c.add(audit.Warning, "verified-long-ago", c.Status.Cluster, "No backup has been restored for over two weeks.", unproven, verify, "holdfast backup verify")
	}
}

// verifiedWithin is twice the default of archive.verify_every.
const verifiedWithin = 14 * 24 * time.Hour

func (c checker) replication() {
	if s := c.Status; s.Known && s.HasStandbys() && s.Mode != config.ModeRequired {
		c.add(audit.Warning, "mode", s.Cluster, "The mode is "+s.Mode+".", "Without a standby, commits are on one disk, and can be lost with it.",
			"With three members that hold data, let commits always wait for a standby.", "holdfast cluster set --mode required")
	}
}

func (c checker) zones() {
	voters, total := map[string]int{}, 0
	for _, m := range c.Status.Members {
		if m.Voter {
			voters[m.Zone]++
			total++
		}
	}
	for _, zone := range slices.Sorted(maps.Keys(voters)) {
		if zone != "" && 2*voters[zone] >= total {
			c.add(audit.Warning, "zones", zone, fmt.Sprintf("It has %d of %d members.", voters[zone], total), "The loss of this zone stops the cluster.",
				"Spread the members over three zones.")
		}
	}
}

// losses names what PostgreSQL does not replicate.
func (c checker) losses() {
	for _, owner := range c.Status.Lowered {
		c.add(audit.Risk, "synchronous-commit", owner, "synchronous_commit is lowered.", "A failover can lose these commits.", "Reset the setting.")
	}
	for _, table := range c.Status.Unlogged {
		c.add(audit.Risk, "unlogged-table", table, "The table is unlogged.", "Every failover and restore empties it.",
			"Run ALTER TABLE ... SET LOGGED, or list it in the setting "+databases.DisposableSetting+".")
	}
	for _, slot := range c.LostSlots {
		c.add(audit.Warning, "logical-slot", slot, "No standby has this slot.", "After a failover, its consumer must be resynchronized.",
			"On PostgreSQL 17 and later, mark it for failover.")
	}
}

func (c checker) indexes() {
	for _, index := range c.Status.InvalidIndexes {
		c.add(audit.Warning, "invalid-index", index, "The index is invalid.", "No query can use it, but writes may still update it.",
			"Rebuild or drop it, with the statement that this command prints.", "holdfast indexes")
	}
}

func (c checker) alerts() {
	notifies, pings := false, false
	for _, m := range c.Status.Members {
		if !m.Answers {
			c.add(audit.Risk, "member-down", m.Node, "Its agent does not answer.", "A second failure may stop writes.", "Start it.")
		}
		for _, kind := range c.Status.AlarmKinds(m) {
			rule := kind.Definition()
			severity := audit.Warning
			if rule.Severity == alarm.Critical {
				severity = audit.Risk
			}
			c.add(severity, string(kind), m.Node, "Alarm: "+m.Alarms[kind]+".", rule.Meaning, rule.Action)
		}
		for _, to := range m.Notify.Receivers {
			notifies, pings = true, pings || to.Channel == notify.ByPing
		}
	}
	if notifies && !pings {
		c.add(audit.Warning, "no-ping", c.Status.Cluster, "No uptime service gets a ping.", "Nobody is told if every host is down.", "Set notify.ping in node.yaml on every member.")
	}
	for _, text := range c.Status.Warnings {
		c.add(audit.Warning, "status", c.Status.Cluster, "Status warns:", text+".", "Do what the warning says.")
	}
}

func (c checker) disks() {
	for _, m := range c.Status.Members {
		for _, v := range m.Disks {
			if v.Name == "data" && v.UsedPercent() > 50 {
				c.add(audit.Warning, "disk-room", m.Node, "Its data disk is more than half full.", "A rollback, a verification or a rebuild may lack the room for a second copy.",
					"Give it three times the database's size.")
			}
		}
	}
}

func (c checker) settings() {
	for _, m := range c.Settings.Members {
		if m.Error != "" {
			c.unknown("the settings of "+m.Node, m.Error)
			continue
		}
		sources := []map[string]string{c.Settings.Settings, m.Settings, m.AlterSystem, m.ConfFile}
		if !slices.ContainsFunc(sources, isTuned) {
			c.add(audit.Warning, "memory", m.Node, "shared_buffers has PostgreSQL's default.", "Most of the host's memory stays unused.",
				"Set it to a quarter of that memory with `holdfast config set`, and run `holdfast restart --rolling`.")
		}
		for _, rule := range slices.Concat(c.Settings.HBA, m.HBA) {
			c.clientRule(rule)
		}
	}
}

func isTuned(settings map[string]string) bool {
	return settings["shared_buffers"] != "" && settings["shared_buffers"] != "128MB"
}

func (c checker) clientRule(rule string) {
	fields := strings.Fields(rule)
	network, isNetwork := hba.Network(rule)
	if len(fields) == 0 || fields[0] == "local" || hba.Method(rule) == "reject" || isNetwork && network.Addr().IsLoopback() {
		return
	}
	shown := hba.WithoutOptions(rule) // those can hold a password
	if hba.Method(rule) == "trust" {
		c.add(audit.Risk, "no-password", shown, "The rule asks for no password.", "Whoever reaches the port can log in.", "Use scram-sha-256.")
	}
	if fields[0] == "host" || fields[0] == "hostnossl" {
		c.add(audit.Warning, "no-tls", shown, "The rule admits logins without TLS.", "Others on the network can read such sessions.", "Use hostssl.")
	}
}
