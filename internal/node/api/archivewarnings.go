package api

import (
	"fmt"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/archive/archiveapi"
)

// archiveMember is a data member, for Warnings.
type archiveMember struct {
	Name, Zone string
	Status     *ArchiveStatus // nil if it is unreachable
}

// archiveWarnings returns the risks in how a cluster archives. st is the cluster's status.
func archiveWarnings(st ArchiveStatus, members []archiveMember) (warnings []string) {
	var differing, otherPolicy, near []string
	copyIsNear := st.CopyURL == ""
	for _, m := range members {
		if m.Status != nil && (m.Status.URL != st.URL || m.Status.Command != st.Command) {
			differing = append(differing, m.Name)
		} else if m.Status != nil && (m.Status.KeepsMore(st) || st.KeepsMore(*m.Status) || m.Status.CopyURL != st.CopyURL) {
			otherPolicy = append(otherPolicy, m.Name)
		}
		if inLocation(m.Zone, st.Location) {
			near = append(near, m.Name)
		}
		copyIsNear = copyIsNear || inLocation(m.Zone, st.CopyLocation)
	}
	switch {
	case st.URL == "" && !st.Command:
		warnings = append(warnings, "no archive, so there are no backups: set archive.url in node.yaml on every member")
	case !copyIsNear:
	case len(near) > 0:
		warnings = append(warnings, fmt.Sprintf("the archive is in the same location (%s) as %s: move it, or set archive.copy_to", st.Location, strings.Join(near, ", ")))
	case st.OnDataDisk:
		warnings = append(warnings, "the archive is on the primary's data disk: move it to another location, or set archive.copy_to")
	}
	if !st.LastVerified.IsZero() && time.Since(st.LastVerified) > archiveapi.VerifiedHold && (st.Keep > 0 || st.KeepForSeconds > 0) {
		warnings = append(warnings, "the last verified backup is over 35 days old, and stays until a newer one passes: run `holdfast backup verify`")
	}
	if st.LastLoss != nil && time.Since(st.LastLoss.At) < lossShownFor {
		warnings = append(warnings, st.LastLoss.warning())
	}
	if len(differing) > 0 {
		warnings = append(warnings, "archive.url or archive_command differs on "+strings.Join(differing, ", ")+": a failover would interrupt archiving")
	}
	if len(otherPolicy) > 0 {
		warnings = append(warnings, "archive.keep, keep_for or copy_to differs on "+strings.Join(otherPolicy, ", ")+": make them identical in node.yaml and run `holdfast config reload`")
	}
	return warnings
}

// inLocation reports whether a zone is location or a part of it, as with fsn1-dc14 in fsn1
// and eu-west-1a in eu-west-1.
func inLocation(zone, location string) bool {
	rest, ok := strings.CutPrefix(strings.ToLower(zone), strings.ToLower(location))
	return ok && location != "" && (rest == "" || rest[0] == '-' || len(rest) == 1 && rest[0] >= 'a')
}
