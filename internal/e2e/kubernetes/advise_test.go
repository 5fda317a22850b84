package kubernetes_test

import (
	"encoding/json"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/advise"
	"github.com/holdfast-db/holdfast/internal/testutil/kubetest"
	"github.com/holdfast-db/holdfast/internal/testutil/testbin"
)

// standInClasses gives the classes of Hetzner and Piraeus to the provisioner of local-path.
func (l *lab) standInClasses() {
	l.t.Cleanup(func() { l.Kubectl("delete", "storageclasses", "-l", "stand-in") })
	for _, name := range []string{"hcloud-volumes", "piraeus-replicated"} {
		l.Apply("default", `{apiVersion: storage.k8s.io/v1, kind: StorageClass, metadata: {name: `+name+`, labels: {stand-in: "true"}},
  provisioner: rancher.io/local-path, volumeBindingMode: WaitForFirstConsumer}`)
	}
}

// withOwnPower returns a written study with the test cluster's settings in place of Hetzner's API.
func (l *lab) withOwnPower(file string) string {
	study, err := os.ReadFile(file)
	if err != nil {
		l.t.Fatal(err)
	}
	place, err := os.ReadFile(l.place)
	if err != nil {
		l.t.Fatal(err)
	}
	_, settings, _ := strings.Cut(string(place), "\nkubernetes:\n")
	power := regexp.MustCompile(`(?m)^  power: hetzner.*\n`)
	if !power.Match(study) {
		l.t.Fatalf("the study names no power control:\n%s", study)
	}
	return power.ReplaceAllLiteralString(string(study), settings)
}

// TestWrittenStudies runs each study that advise writes for this place, and gives its result back to advise.
func TestWrittenStudies(t *testing.T) {
	for _, option := range []string{"holdfast", "cnpg", "pg-volume", "sqlite-drbd", "holdfast-volumes", "sqlite-volume", "pg-drbd", "pg-local", "cnpg-volumes"} {
		t.Run(option, func(t *testing.T) {
			l, binary, dir := newLab(t), testbin.Build(t), t.TempDir()
			if strings.HasPrefix(option, "cnpg") || strings.HasPrefix(option, "pg-") {
				l.NeedOperator()
			}
			l.standInClasses()
			ask := []string{"advise", "--kubernetes", "--has-drbd", "--max-downtime", "1h"}
			if strings.HasPrefix(option, "sqlite") {
				ask = append(ask, "--engine", "sqlite")
			}
			l.Run(binary, slices.Concat(ask, []string{"--setup", option, "--write", dir})...)
			file := filepath.Join(dir, "study.yaml")
			if err := os.WriteFile(file, []byte(l.withOwnPower(file)), 0o644); err != nil {
				t.Fatal(err)
			}
			l.launch(file, "--repeat", "1", "--holdfast-image", l.HoldfastImage(kubetest.Postgres))
			l.finish()

			var advice advise.Advice
			if err := json.Unmarshal([]byte(l.Run(binary, append(ask, "--from", l.out, "--json")...)), &advice); err != nil {
				t.Fatal(err)
			}
			got := advice.Option(option)
			t.Logf("commit %+v, downtime %+v", got.Commit, got.Downtime)
			if got.Commit.Source != advise.Measured {
				t.Errorf("advise does not use the run: %+v", got.Commit)
			}
		})
	}
}
