package kubeaudit

import (
	"encoding/json"
	"fmt"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"github.com/holdfast-db/holdfast/internal/measure/audit"
)

// applyCommand does to the objects what a printed `kubectl patch` or `kubectl annotate`
// would do. A real shell splits the words. It reports whether the command changes anything.
func applyCommand(t *testing.T, objects []manifest, command string) bool {
	t.Helper()
	arguments, isKubectl := strings.CutPrefix(command, "kubectl ")
	if !isKubectl {
		return false
	}
	out, err := exec.Command("sh", "-c", `printf '%s\n' `+arguments).Output()
	if err != nil {
		t.Fatalf("%s: %v", command, err)
	}
	words, namespace := strings.Split(strings.TrimSpace(string(out)), "\n"), ""
	if words[0] == "-n" {
		namespace, words = words[1], words[2:]
	}
	var patch tree
	switch words[0] {
	case "patch":
		if err := json.Unmarshal([]byte(words[len(words)-1]), &patch); err != nil {
			t.Fatalf("%s: %v", command, err)
		}
	case "annotate":
		var value any
		key, set, isSet := strings.Cut(words[3], "=")
		if isSet {
			value = set
		}
		patch = tree{"metadata": tree{"annotations": tree{strings.TrimSuffix(key, "-"): value}}}
	default:
		return false
	}
	at := slices.IndexFunc(objects, func(m manifest) bool {
		return strings.HasPrefix(words[1], strings.ToLower(m.kind())) && text(m.tree, "metadata", "name") == words[2] && text(m.tree, "metadata", "namespace") == namespace
	})
	if at < 0 {
		t.Fatalf("%s names no object", command)
	}
	objects[at].tree = merge(objects[at].tree, patch)
	return true
}

// TestEveryFixHelps applies the commands of each finding alone, and of all together.
// The findings must be gone, and no other may appear.
func TestEveryFixHelps(t *testing.T) {
	// These describe running pods, which a changed spec does not move here.
	ofStatus := []string{"instances-on-one-node", "instances-not-ready", "operator-beside-primary"}
	fixed := map[string]bool{}
	for _, m := range append(mistakesOfSettings(), mistakesOfBackups()...) {
		before := checkText(t, m.text(t))
		for _, chosen := range append(slices.Collect(slices.Chunk(before.Findings, 1)), before.Findings) {
			objects := manifestsOf(parse("test", m.text(t), true).documents, "test")
			var gone []string
			for _, f := range chosen {
				for _, command := range f.Commands {
					if applyCommand(t, objects, command) {
						gone, fixed[f.Check] = append(gone, f.Problem), true
					}
				}
			}
			var stream strings.Builder
			for _, o := range objects {
				if err := json.NewEncoder(&stream).Encode(o.tree); err != nil {
					t.Fatal(err)
				}
			}
			for _, f := range checkText(t, stream.String()).Findings {
				isNew := !slices.ContainsFunc(before.Findings, func(b audit.Finding) bool { return b.Check == f.Check })
				if (isNew || slices.Contains(gone, f.Problem)) && !slices.Contains(ofStatus, f.Check) {
					t.Errorf("%q: after fixing %q: %s: %s", m.edits, gone, f.Check, f.Problem)
				}
			}
		}
	}
	if len(fixed) < 20 {
		t.Errorf("only these fixes were applied: %v", fixed)
	}
}

// TestScheduleFixesKeepTheMeaning: a fix is valid, and never stretches the time between backups beyond a week.
func TestScheduleFixesKeepTheMeaning(t *testing.T) {
	field := rapid.SampledFrom([]string{"*", "*", "*", "0", "0", "1", "5", "30", "*/6", "1,15", "1-5", "?"})
	rapid.Check(t, func(t *rapid.T) {
		fields := rapid.SliceOfN(field, 5, 6).Draw(t, "fields")
		s := scheduledBackup{}
		s.Spec.Schedule = strings.Join(fields, " ")
		k := checker{&Inventory{}, audit.NewReport(), noon, new([]string)}
		k.scheduleSyntax(s)
		for _, f := range k.report.Findings {
			for _, command := range f.Commands {
				var schedule string
				_, quoted, _ := strings.Cut(command, `"schedule":`)
				if _, err := fmt.Sscanf(quoted, "%q", &schedule); err != nil {
					t.Fatal(err)
				}
				after, err := parseSchedule(schedule)
				if err != nil {
					t.Fatalf("%q is offered: %v", schedule, err)
				}
				if was, err := parseSchedule(s.Spec.Schedule); err == nil {
					_, before := intervals(was)
					if _, now := intervals(after); now > max(before, 7*day) {
						t.Fatalf("%q runs %s, and the fix %q %s", s.Spec.Schedule, frequency(was), schedule, frequency(after))
					}
				}
			}
		}
	})
}
