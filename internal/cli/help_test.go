package cli

import (
	"regexp"
	"strings"
	"testing"
)

func TestHelpAndReference(t *testing.T) {
	for line, want := range map[string]string{
		"--help":          `(?s)\nMeasure .*\n  diagnose .*\nSet up .*\n  cluster .*\nOperate .*\n  switchover .*\nBack up.*\n  restore .*\nProve .*\n  lab .*\nOther .*\n  version `,
		"reference":       `(?s)\| 130 \|.*\n### holdfast cluster init\n.*--node`,
		"reference --man": `(?s)^\.TH HOLDFAST 1.*\n\.SS holdfast cluster init\n.*\\-\\-node.*EXIT STATUS`,
	} {
		var out strings.Builder
		code := Run(t.Context(), Env{Args: strings.Fields(line), Stdout: &out, Stderr: &out, Getenv: func(string) string { return "" }})
		if code != exitOK || !regexp.MustCompile(want).MatchString(out.String()) || strings.Contains(out.String(), "lab-driver") {
			t.Errorf("holdfast %s: exit %d, want %s and no hidden command:\n%s", line, code, want, &out)
		}
	}
}
