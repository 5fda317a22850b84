//go:build linux

package setupcmd

import (
	"fmt"
	"io"
	"slices"

	"github.com/holdfast-db/holdfast/internal/archive/archiveapi"
	"github.com/holdfast-db/holdfast/internal/node/admin"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgname"
	"github.com/holdfast-db/holdfast/internal/text/shellword"
	"github.com/holdfast-db/holdfast/internal/text/termtext"
)

// rollbackPlan is the JSON of `cluster rollback --dry-run`.
type rollbackPlan struct {
	To     api.Position `json:"to"`
	Backup string       `json:"backup"`
	api.Preview
	Copies   []string `json:"copies"` // the members that have one
	Notes    []string `json:"notes,omitempty"`
	Warnings []string `json:"warnings,omitempty"`

	Losses archiveapi.Losses `json:"losses,omitempty"`
}

func newRollbackPlan(at archiveapi.Location, members []api.RollbackMember, preview api.Preview) rollbackPlan {
	own := members[0].Copy
	plan := rollbackPlan{To: api.PositionOf(own.End), Backup: own.Backup, Preview: preview, Notes: at.Notes, Losses: at.Losses}
	ofCopyOnly := slices.DeleteFunc(slices.Clone(own.Warnings), func(text string) bool { return slices.Contains(at.Warnings, text) })
	plan.Warnings = slices.Concat(at.Warnings, ofCopyOnly)
	for _, m := range members {
		if m.Copy != nil {
			plan.Copies = append(plan.Copies, m.Node)
		} else {
			plan.Notes = append(plan.Notes, fmt.Sprintf("%s has no copy, and is rewound or rebuilt afterwards: %s.", m.Node, m.Error))
		}
	}
	if len(preview.LockedIn) > 0 {
		plan.Notes = append(plan.Notes, fmt.Sprintf("A transaction that was open at the target, such as a migration, has locked tables in %s. "+
			"The rollback aborts it, unless it was prepared for two-phase commit. To query those tables in the copy, choose a target before it began.", admin.ListTables(preview.LockedIn)))
	}
	if preview.Error != "" {
		plan.Warnings = append(plan.Warnings, "the list of changes is incomplete: "+preview.Error)
	}
	return plan
}

func (p rollbackPlan) print(w io.Writer) {
	fmt.Fprintf(w, "The copy ends with %s.\n", p.To)
	if p.SocketDir != "" {
		fmt.Fprintf(w, "To query it, run on %s: psql -h %s -p 5432 -U %s -d postgres\n", p.Node, shellword.Join(p.SocketDir), pgname.RoleAgent)
	}
	fmt.Fprintln(w, "\nA rollback gives up every later commit in all databases, until it stops writes. The archive keeps them.")
	printChanges(w, p.Changes)
	if p.Changes.CarriesForward {
		fmt.Fprintln(w, "  - Grants go back too, so rights that were revoked since return.")
		fmt.Fprintln(w, "  - Passwords, LOGIN, VALID UNTIL and sequences keep their present values. If the mistake is in those, add --old-values.")
	} else {
		fmt.Fprintln(w, "  - Grants and sequences go back too. The sequences then give out values again.")
	}
	for _, text := range p.Notes {
		fmt.Fprintln(w, "Note:", text)
	}
	for _, text := range p.Warnings {
		fmt.Fprintln(w, "Warning:", text)
	}
}

func printChanges(w io.Writer, c api.Changes) {
	for _, line := range []struct {
		format string
		names  []string
	}{
		{"Databases that are removed: %s.", c.DatabasesRemoved},
		{"Databases that return: %s.", c.DatabasesRestored},
		{"Roles that are removed: %s.", c.RolesRemoved},
		{"Roles that return: %s.", c.RolesRestored},
		{"Roles that return without LOGIN: %s.", c.LoginsDisabled},
		{"Roles that keep a password or login from after the target: %s.", c.LoginsCarried},
		{"Sequences that cannot be carried forward, and may give out values again: %s.", c.SequencesNotCarried},
		{"Roles that get their earlier password: %s.", c.PasswordsReverted},
		{"Roles that get their earlier attributes or memberships, such as SUPERUSER: %s.", c.RightsReverted},
		{"Unlogged tables that lose their rows for good, because no backup holds them: %s.", c.UnloggedTables},
		{"Logical slots that are dropped: %s. Their consumers keep the changes that are given up, and need a new copy.", c.LogicalSlots},
		{"Physical slots that are dropped: %s. Create them again, and give their standbys or backup tools a new base backup.", c.PhysicalSlots},
		{"Subscriptions that go on without the changes that are given up: %s. Copy their tables again.", c.Subscriptions},
		{"Subscriptions that are removed: %s. Drop their slots on the publisher, or those will fill its disk.", c.SubscriptionsRemoved},
	} {
		if len(line.names) > 0 {
			fmt.Fprintf(w, "  - "+line.format+"\n", admin.ListTables(line.names))
		}
	}
}

// rollbackResult is the JSON of `cluster rollback`.
type rollbackResult struct {
	Cluster       string       `json:"cluster"`
	Primary       string       `json:"primary"`
	Timeline      uint32       `json:"timeline"`
	To            api.Position `json:"to"`
	GivenUp       api.Position `json:"given_up"`
	BranchCommand string       `json:"branch_command"`
	UndoCommand   string       `json:"undo_command"`
	Changes       *api.Changes `json:"changes,omitempty"` // absent if an earlier run of the command has shown them

	Prepared   []api.PreparedTransaction `json:"prepared_transactions,omitempty"`
	NotCarried []string                  `json:"not_carried,omitempty"`
}

func newRollbackResult(s api.Status, changes *api.Changes, ageIdentityFile string) rollbackResult {
	last := s.Rollback
	flags := fmt.Sprintf("--timeline %d", last.GivenUp.Timeline)
	if ageIdentityFile != "" {
		flags += " --age-identity-file " + shellword.Join(ageIdentityFile)
	}
	return rollbackResult{Cluster: s.Cluster, Primary: s.Primary, Timeline: s.Timeline, To: last.To, GivenUp: *last.GivenUp, Changes: changes,
		BranchCommand: fmt.Sprintf("holdfast branch create given-up-%d %s", last.GivenUp.Timeline, flags), UndoCommand: "holdfast cluster rollback " + flags}
}

func printRollbackResult(w io.Writer, r rollbackResult) {
	fmt.Fprintf(w, "Cluster %s is back at %s.\n%s accepts writes on timeline %d.\n", r.Cluster, r.To, r.Primary, r.Timeline)
	fmt.Fprintf(w, "\nThe commits that were given up stay in the archive as long as its retention lasts.\n")
	fmt.Fprintf(w, "  Read them:       %s\n  Bring them back: %s\n", r.BranchCommand, r.UndoCommand)
	if len(r.NotCarried) > 0 {
		fmt.Fprintf(w, "\nWarning: these were not carried forward, and are as at the target: %s.\n", admin.ListTables(r.NotCarried))
	}
	if len(r.Prepared) > 0 {
		fmt.Fprintln(w, "\nThese transactions were prepared at the target, and hold their locks again. Their coordinator may not look for them.")
		fmt.Fprintln(w, "End each with one of its statements, to match the other databases that took part:")
	}
	for _, p := range r.Prepared {
		fmt.Fprintf(w, "  In database %s:\n    %s\n    %s\n", termtext.Clean(p.Database), termtext.Clean(p.Commit), termtext.Clean(p.Rollback))
	}
}
