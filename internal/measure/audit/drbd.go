package audit

import (
	"fmt"
	"slices"

	"github.com/holdfast-db/holdfast/internal/infra/drbd"
)

// DRBD decides whether this node can be rebooted. That is safe only when the
// reboot would be the sole failure of every resource.
func DRBD(resources []drbd.Resource) *Report {
	report := NewReport()
	for _, r := range resources {
		findings := localFindings(r)
		for _, p := range r.Peers {
			findings = append(findings, peerFindings(p)...)
		}
		if len(findings) == 0 && !copiedElsewhere(r) {
			findings = append(findings, risk("drbd-only-copy", "No peer has an up-to-date copy.",
				"The data is unavailable during the reboot, and lost if this node does not return.",
				"Add a replica, or reconnect it with `drbdadm adjust`. If the kernel log reports a split brain, resolve that first."))
		}
		if r.Role == drbd.Primary {
			findings = append(findings, Finding{Check: "drbd-primary", Severity: Warning, Problem: "This node is Primary.",
				Consequence: "The service that uses the device stops until it runs on another node.", Fix: "Drain the node or move the service before the reboot."})
		}
		for _, f := range findings {
			f.Object = "resource " + r.Name
			report.Add(f)
		}
	}
	report.Summary = fmt.Sprintf("Safe to reboot this node: every DRBD resource (%d) has an up-to-date copy on a connected peer.", len(resources))
	if report.AtRisk {
		report.Summary = "NOT safe to reboot this node."
	}
	return report
}

func risk(check, problem, consequence, fix string) Finding {
	return Finding{Check: check, Severity: Risk, Problem: problem, Consequence: consequence, Fix: fix}
}

const secondFailure = "A reboot would be a second failure and can leave the resource without a usable copy or quorum."

func repairDisk(state string) string {
	if state == drbd.Diskless {
		return "Repair the disk and run `drbdadm attach` on its node. If it is a tie-breaker, check the output of `drbdsetup status --verbose`, which says so."
	}
	return "Wait for the resync, or repair the disk and run `drbdadm attach` on its node."
}

func localFindings(r drbd.Resource) []Finding {
	var findings []Finding
	if r.Suspended {
		findings = append(findings, risk("drbd-suspended", "I/O is suspended.", secondFailure, "Find the cause in the kernel log, and bring the peers back."))
	}
	for _, d := range r.Devices {
		if d.Quorum != nil && !*d.Quorum {
			findings = append(findings, risk("drbd-no-quorum", fmt.Sprintf("Volume %d has no quorum.", d.Volume), secondFailure, "Bring the other nodes back."))
		}
		if !healthyDisk(d.Disk, d.Client) {
			findings = append(findings, risk("drbd-disk", fmt.Sprintf("This node's copy of volume %d is %s.", d.Volume, d.Disk),
				"The volume has fewer good copies than configured, and a reboot prolongs that.", repairDisk(d.Disk)))
		}
	}
	return findings
}

func peerFindings(p drbd.Peer) []Finding {
	if p.Connection == drbd.StandAlone {
		return []Finding{risk("drbd-standalone", fmt.Sprintf("The connection to %s is StandAlone: it was disconnected, or DRBD detected a split brain.", p.Name),
			"The copies may differ, and DRBD does not reconnect by itself.",
			"Run `drbdadm connect`. If the kernel log reports a split brain, back up both copies before you choose the one to discard.")}
	}
	if p.Connection != drbd.Connected {
		return []Finding{risk("drbd-disconnected", fmt.Sprintf("The connection to %s is down (%s).", p.Name, p.Connection), secondFailure,
			"Bring that node back and wait for the resync.")}
	}
	var findings []Finding
	for _, d := range p.Devices {
		switch {
		case !d.Replicating():
			findings = append(findings, risk("drbd-resync", fmt.Sprintf("Volume %d is not in sync with %s (%s, %d %% done).", d.Volume, p.Name, d.Replication, int(d.Done)),
				"The target of a resync is unusable until it ends, so losing the source is an outage.", "Wait until the resync has finished."))
		case !healthyDisk(d.Disk, d.Client):
			findings = append(findings, risk("drbd-disk", fmt.Sprintf("The copy of volume %d on %s is %s.", d.Volume, p.Name, d.Disk), secondFailure, repairDisk(d.Disk)))
		case d.OutOfSyncKiB > 0 && !d.Client:
			findings = append(findings, risk("drbd-out-of-sync", fmt.Sprintf("%d KiB of volume %d differ on %s.", d.OutOfSyncKiB, d.Volume, p.Name),
				"After a failover the service would read different data.", "Resynchronise the blocks that `drbdadm verify` marked."))
		}
	}
	return findings
}

func healthyDisk(state string, client bool) bool {
	return state == drbd.UpToDate || state == drbd.Diskless && client
}

// copiedElsewhere reports whether each volume is UpToDate on some peer.
func copiedElsewhere(r drbd.Resource) bool {
	var copies []int
	for _, p := range r.Peers {
		for _, d := range p.Devices {
			if d.Disk == drbd.UpToDate {
				copies = append(copies, d.Volume)
			}
		}
	}
	return len(r.Devices) > 0 && !slices.ContainsFunc(r.Devices, func(d drbd.Device) bool { return !slices.Contains(copies, d.Volume) })
}
