package history

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/node/transport"
)

// digestTables returns one line for each table of a database, with a digest of its rows.
const digestTables = `SELECT oid::regclass || ' ' || (xpath('//digest/text()', query_to_xml(
	format('SELECT count(*) || '':'' || coalesce(sum(hashtextextended(t::text, 0)), 0) AS digest FROM %s t', oid::regclass), false, false, '')))[1]
	FROM pg_class WHERE relkind = 'r' AND relpersistence = 'p' AND relnamespace = 'public'::regnamespace ORDER BY 1`

// checkEqualData is the first half of oracle 6. The writers have stopped.
func (h *history) checkEqualData() {
	h.await(tidiness, "equal data", func() error {
		h.awaitReplay()
		p := h.primary()
		want, err := h.digest(p)
		if err != nil {
			return err
		}
		for _, m := range h.others(p) {
			if got, err := h.digest(m); err != nil || got != want {
				return fmt.Errorf("the primary %s has\n%s\nand %s has (%v)\n%s", p.Name(), want, m.Name(), err, got)
			}
		}
		return nil
	})
}

func (h *history) digest(m *member) (string, error) {
	all, err := h.query(m.login(dbaRole, "postgres"), "SELECT datname FROM pg_database WHERE datdba = 'app'::regrole ORDER BY 1")
	for _, database := range strings.Fields(all) {
		tables, err := h.query(m.login(dbaRole, database), digestTables)
		if err != nil {
			return "", err
		}
		all += "\n" + database + ":\n" + tables
	}
	return all, err
}

// checkLeftovers is the second half. The slowest cleanup is that of a repair whose receiver has lost
// power: the source cannot tell it from a slow disk.
func (h *history) checkLeftovers() {
	err := h.poll(transport.StreamPatience+selfHelp, func() error {
		left := []error{h.leftProcesses(h.client, 0), leftDescriptors("the proxy", h.proxy, maxProxyDescriptors)}
		for _, m := range h.members() {
			left = append(left, h.leftProcesses(m, 1), h.leftSlots(m), h.leftFiles(m), leftDescriptors("the agent on "+m.Name(), m.process(), maxAgentDescriptors))
		}
		return errors.Join(left...)
	})
	if err != nil {
		failf(tidiness, "%v", err)
	}
	logs, err := filepath.Glob(filepath.Join(h.dir, "*.log"))
	must(err)
	for _, name := range logs {
		text, err := os.ReadFile(name)
		must(err)
		if bytes.Contains(text, []byte("[running]:\n")) {
			failf(tidiness, "%s has a Go stack trace", name)
		}
	}
}

// listProcesses prints the state and the arguments of each process of the host, except its own.
const listProcesses = `for p in /proc/[0-9]*; do
	[ $p = /proc/$$ ] || echo "$(cut -d' ' -f3 $p/stat) $(tr '\0' ' ' < $p/cmdline)"
done 2>/dev/null`

var (
	postmasterProcess = regexp.MustCompile(`^\S+ \S*/postgres `)
	expectedProcess   = regexp.MustCompile(`^\s*$|^\S+ (postgres: |\S*holdfast\S* (lab-host|node|proxy))`)
)

func (h *history) leftProcesses(on place.Host, wantServers int) error {
	out, err := h.shell(on, listProcesses)
	if err != nil {
		return err
	}
	servers := 0
	for line := range strings.Lines(out) {
		if postmasterProcess.MatchString(line) {
			servers++
		} else if !expectedProcess.MatchString(line) {
			return fmt.Errorf("%s has the process %s", on.Name(), line)
		}
	}
	if servers != wantServers {
		return fmt.Errorf("%s runs %d Postgres servers:\n%s", on.Name(), servers, out)
	}
	return nil
}

// leftSlots allows one slot for each other member, and one for the archive.
func (h *history) leftSlots(m *member) error {
	out, err := h.query(m.login(dbaRole, "postgres"), "SELECT slot_name FROM pg_replication_slots")
	if slots := strings.Fields(out); len(slots) > len(h.members()) {
		return fmt.Errorf("%s has the slots %q", m.Name(), slots)
	}
	return err
}

// listLeftFiles prints scratch files, and staging directories beside the data directory and in the
// tablespaces. A tablespace that the agent has put on the data disk may be in use, or dropped and empty.
const listLeftFiles = `find /tmp -mindepth 1
find "$1" -maxdepth 3 \( -name '*.holdfast-*' -o -name 'holdfast-new*' \) -prune -print | while read -r dir; do
	case $dir in *.holdfast-tablespace-*)
		if [ -z "$(ls -A "$dir")" ] || readlink "$1"/pg/pg_tblspc/* | grep -qxF "$dir"; then continue; fi
	esac
	echo "$dir"
done`

func (h *history) leftFiles(m *member) error {
	out, err := h.shell(m, listLeftFiles, m.DataDir())
	left := withoutProgram(strings.FieldsFunc(out, func(r rune) bool { return r == '\n' }), h.binary)
	if len(left) > 0 {
		return fmt.Errorf("%s has the files %q", m.Name(), left)
	}
	return err
}

// withoutProgram leaves out the program and the directories above it. The lab mounts the program on each
// host at the path that it has on this machine, which may be in /tmp.
func withoutProgram(paths []string, program string) []string {
	return slices.DeleteFunc(paths, func(p string) bool { return strings.HasPrefix(filepath.Clean(program)+"/", p+"/") })
}

func TestProgramIsNoLeftover(t *testing.T) {
	found := []string{"/tmp/clone", "/tmp/clone/bin", "/tmp/clone/bin/holdfast", "/tmp/clone/bin/hold", "/tmp/clone/scratch", "/tmp/c"}
	got := withoutProgram(slices.Clone(found), "/tmp/clone/bin/holdfast")
	if !slices.Equal(got, found[3:]) {
		t.Errorf("the leftovers are %q", got)
	}
}

// About twice what an idle agent of four members, and an idle proxy, have open.
const maxAgentDescriptors, maxProxyDescriptors = 100, 40

func leftDescriptors(whose string, p place.Process, limit int) error {
	if p == nil {
		return fmt.Errorf("%s does not run", whose)
	}
	dir := fmt.Sprintf("/proc/%d/fd", p.Pid())
	entries, err := os.ReadDir(dir)
	if err != nil {
		return fmt.Errorf("%s: %w", whose, err)
	}
	var targets []string
	for _, e := range entries {
		target, _ := os.Readlink(filepath.Join(dir, e.Name()))
		targets = append(targets, target)
		if strings.HasSuffix(target, " (deleted)") {
			return fmt.Errorf("%s holds %s open", whose, target)
		}
	}
	if len(targets) > limit {
		return fmt.Errorf("%s has %d descriptors open: %q", whose, len(targets), targets)
	}
	return nil
}
