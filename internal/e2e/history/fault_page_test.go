package history

import (
	"regexp"
	"slices"
	"strings"

	"github.com/holdfast-db/holdfast/internal/node/api"
)

// pageFaults are scripts that damage the file $1 in place. $2 is the file of a table of the same shape.
var pageFaults = []string{
	`printf xyz | dd of="$1" bs=1 seek=$(($(stat -c %s "$1") - 200)) conv=notrunc,fsync`,
	`dd if=/dev/zero of="$1" bs=8192 seek=1 count=1 conv=notrunc,fsync`,
	`dd if="$2" of="$1" bs=8192 skip=2 seek=2 count=1 conv=notrunc,fsync`, // its checksum is valid
	`yes | head -c 8192 | dd of="$1" bs=8192 seek=1 iflag=fullblock conv=notrunc,fsync`,
	`truncate -s 24576 "$1"`,
	`rm "$1"`,
}

var printedStep = regexp.MustCompile(`(?m)^  \d\. holdfast (.*)$`)

// damage-page damages a table on one member. A standby is rebuilt by itself, and so is the
// primary, unless it needs the printed steps.
var _ = register(operation{name: "damage-page", kind: fault, weight: 2, claims: everything, run: func(a *act) func() {
	a.holdfast("pages", "check") // damage in the first check after a rebuild would count as not cured
	var files []string
	for _, table := range []string{"paged", "other"} {
		a.createTable(table, 5000, "WITH (autovacuum_enabled = off)")
		files = append(files, a.sql("VACUUM FREEZE "+table, "SELECT pg_relation_filepath('"+table+"')"))
	}
	a.admin("CHECKPOINT")
	a.awaitReplay()
	a.adminOn(a.on, "CHECKPOINT")
	a.on.shell(choose(a, pageFaults...), files...)

	procedure, err := a.command("pages", "check")
	if exitCode(err) != exitDamaged {
		failf(honesty, "`pages check` does not report the damage on %s: %v\n%s", a.on.Name(), err, procedure)
	}
	if a.role != primary {
		return nil
	}
	a.awaitStatus(recovery, "the damaged primary to switch over, or to leave that to a person", func(s api.Status) bool {
		switchesOver := func(m api.Member) bool { return m.Pages != nil && m.Pages.SwitchesOver }
		return s.Open && !slices.ContainsFunc(s.Members, switchesOver)
	})
	procedure, _ = a.command("pages", "status") // it fails while damage remains
	for _, step := range printedStep.FindAllStringSubmatch(procedure, -1) {
		_, err := a.command(confirmed(strings.Fields(step[1]))...)
		if stillDamaged := exitCode(err) == exitDamaged && !strings.HasPrefix(step[1], "pages repair"); err != nil && !stillDamaged {
			failf(recovery, "a printed step fails: %v\n%s", err, procedure)
		}
	}
	return nil
}})
