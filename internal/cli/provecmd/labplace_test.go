package provecmd

import (
	"bytes"
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/lab"
	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/lab/place/local"
)

type paidPlace struct{ place.Provider }

func (paidPlace) Preflight(context.Context, place.Needs) error { return nil }

func (paidPlace) Quote(context.Context, place.Needs) (place.Quote, error) {
	return place.Quote{Resources: []string{"4 servers"}, Total: place.Money{Amount: 0.412, Currency: "EUR"}}, nil
}

func TestPaidRunNeedsApproval(t *testing.T) {
	study, err := lab.LoadStudy("published-postgres")
	if err != nil {
		t.Fatal(err)
	}
	plan, err := lab.NewPlan(study, 1, local.Capabilities())
	if err != nil {
		t.Fatal(err)
	}
	for name, c := range map[string]struct {
		flags         labRunFlags
		stdin, stdout string
		code          int
	}{
		"no answer":      {code: command.ExitRefused},
		"no":             {stdin: "no\n", code: command.ExitRefused},
		"yes":            {stdin: "yes\n"},
		"at the limit":   {flags: labRunFlags{yes: true, maxCost: 0.41}},
		"over the limit": {flags: labRunFlags{yes: true, maxCost: 0.4}, code: command.ExitRefused},
		"dry run":        {flags: labRunFlags{dryRun: true}, stdout: "4 servers"},
		"dry run, JSON":  {flags: labRunFlags{dryRun: true, asJSON: true}, stdout: `"cost":{"amount":0.412,"currency":"EUR"}`},
	} {
		var stdout, stderr bytes.Buffer
		env := command.Env{Stdin: strings.NewReader(c.stdin), Stdout: &stdout, Stderr: &stderr}
		err := approveRun(t.Context(), env, &lab.Runner{Plan: plan, Provider: paidPlace{}}, c.flags)
		if command.ExitCode(err) != c.code || !strings.Contains(stdout.String(), c.stdout) || c.stdout == "" && stdout.Len() > 0 {
			t.Errorf("%s: exit %d (%v), printed %q", name, command.ExitCode(err), err, &stdout)
		}
	}
}

func TestPlaceFile(t *testing.T) {
	file := filepath.Join(t.TempDir(), "my hosts.yaml")
	study, err := lab.LoadStudy("quick")
	if err != nil {
		t.Fatal(err)
	}
	if _, err := atPlace(study, file); err == nil || !strings.Contains(err.Error(), "use one of local") {
		t.Errorf("a missing file: %v", err)
	}
	if err := os.WriteFile(file, []byte("binary: bin/holdfast\nplace: moon\n"), 0o644); err != nil {
		t.Fatal(err)
	}
	moved, err := atPlace(study, file)
	if err != nil || moved.Name != "quick" || !moved.SkipUnsupported || moved.Binary != filepath.Join(file, "../bin/holdfast") {
		t.Fatalf("got %+v, %v", moved, err)
	}
	if _, err := placeFlags(newLabRunCmd(command.Env{}), moved, nil); err == nil || !strings.Contains(err.Error(), `my hosts.yaml: [2:8] place: unknown place "moon"`) {
		t.Errorf("an unknown place: %v", err)
	}
}
