package archtest

import (
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"
)

const instanceDir = "internal/node/instance"

// instanceParts are the packages below instanceDir in their order. Each may import only earlier ones.
var instanceParts = []string{
	"pgname", "diskspace", "worker", "pgenv",
	"pgconf", "certs", "postmaster", "access", "session", "observed", "peer",
	"datadir", "localwal", "staging",
	"lifecycle", "syncrep", "replslot", "catchup", "standby", "rebuild",
	"startcheck", "databases", "reconfig", "conversion", "shrink",
	"maintainer", "reserve", "checker", "monitor", "hostload", "probe",
}

// instanceLibraries import no part.
var instanceLibraries = []string{"proc", "gateway", "dircheck", "disklayout", "catalog", "logical", "usage", "wraparound", "pgupgrade", "linkset", "restored"}

// mayStage lists who may import staging, which deletes data directories.
var mayStage = []string{"rebuild", "conversion", "startcheck"}

func TestInstanceOrder(t *testing.T) {
	partOf := func(path string) (string, bool) { return strings.CutPrefix(path, module+instanceDir+"/") }
	found := 0
	for _, p := range packages(t) {
		part, below := partOf(p.ImportPath)
		rank := slices.Index(instanceParts, part)
		if rank >= 0 {
			found++
		} else if below && part != "instancetest" && !slices.Contains(instanceLibraries, part) {
			t.Errorf("%s has no place in the order: add it here and to its DESIGN.md", p.ImportPath)
		}
		for _, i := range p.Imports {
			used, _ := partOf(i)
			switch {
			case used == "instancetest":
				t.Errorf("%s imports %s, which is for tests", p.ImportPath, i)
			case used == "staging" && p.ImportPath != module+instanceDir && !slices.Contains(mayStage, part):
				t.Errorf("%s imports %s: only %v may", p.ImportPath, i, mayStage)
			case below && part != "instancetest" && slices.Index(instanceParts, used) > rank:
				t.Errorf("%s imports %s, which comes later in the order", p.ImportPath, i)
			}
		}
	}
	if found != len(instanceParts) {
		t.Errorf("%d of the %d parts exist", found, len(instanceParts))
	}
}

func TestInstanceDesignListsEveryPackage(t *testing.T) {
	page, err := os.ReadFile("../../" + instanceDir + "/DESIGN.md")
	if err != nil {
		t.Fatal(err)
	}
	_, section, _ := strings.Cut(string(page), "## Packages")
	section, _, _ = strings.Cut(section, "\n## ")
	var listed []string
	for _, cell := range regexp.MustCompile("\\| (`[a-z`, ]+`) \\|").FindAllStringSubmatch(section, -1) {
		listed = append(listed, strings.Split(strings.ReplaceAll(cell[1], "`", ""), ", ")...)
	}
	if want := slices.Concat(instanceParts, instanceLibraries); !slices.Equal(listed, want) {
		t.Errorf("DESIGN.md lists\n%v, want\n%v", listed, want)
	}
}

// The agent changes Postgres only through effects and Instance's methods.
func TestOnlyTestsReachIntoAnInstance(t *testing.T) {
	out, err := exec.Command("grep", "-rl", "--include=*.go", `\.PartsForTest(`, "--exclude-dir=archtest", "../../internal", "../../cmd").Output()
	if want := "../../" + instanceDir + "/instancetest/instancetest.go\n"; err != nil || string(out) != want {
		t.Errorf("PartsForTest is called in %q (%v), want only %q", out, err, want)
	}
}
