package cli

import (
	"regexp"
	"strings"
	"testing"

	"github.com/spf13/pflag"

	"github.com/holdfast-db/holdfast/internal/cli/cmdtree"
	"github.com/holdfast-db/holdfast/internal/cli/command"
)

func TestHelpAndReference(t *testing.T) {
	for line, want := range map[string]string{
		"--help":          `(?s)\nMeasure .*\n  diagnose .*\nSet up .*\n  cluster .*\nOperate .*\n  switchover .*\nBack up.*\n  restore .*\nProve .*\n  lab .*\nOther .*\n  version `,
		"reference":       `(?s)\| 130 \|.*\n### holdfast cluster init\n.*--node`,
		"reference --man": `(?s)^\.TH HOLDFAST 1.*\n\.SS holdfast cluster init\n.*\\-\\-node.*EXIT STATUS`,
	} {
		var out strings.Builder
		code := Run(t.Context(), command.Env{Args: strings.Fields(line), Stdout: &out, Stderr: &out, Getenv: func(string) string { return "" }})
		if code != command.ExitOK || !regexp.MustCompile(want).MatchString(out.String()) || strings.Contains(out.String(), "lab-driver") {
			t.Errorf("holdfast %s: exit %d, want %s and no hidden command:\n%s", line, code, want, &out)
		}
	}
}

// A flag is in its command's section, or in a group to which that section links.
func TestReferenceHasEveryFlag(t *testing.T) {
	root := newRoot(command.Env{Getenv: func(string) string { return "" }})
	page, link := cmdtree.MarkdownReference(root), regexp.MustCompile("\\(#(\\w+)-flags\\)(?: with the prefix `--(\\w+-)`)?")
	section := func(title string) string {
		return regexp.MustCompile(`(?is)## ` + title + `\n.*?(\n#|$)`).FindString(page)
	}
	for _, cmd := range cmdtree.Documented(root) {
		text := section(cmd.CommandPath())
		for _, m := range link.FindAllStringSubmatch(text, -1) {
			text += strings.ReplaceAll(section(m[1]+" flags"), "--", "--"+m[2])
		}
		check := func(f *pflag.Flag) {
			listed := regexp.MustCompile(`(  |-\w, |\[)--` + f.Name + `[ \]]`)
			if !f.Hidden && !listed.MatchString(text) {
				t.Errorf("the reference of %s lacks --%s", cmd.CommandPath(), f.Name)
			}
		}
		cmd.LocalFlags().VisitAll(check)
		cmd.InheritedFlags().VisitAll(check)
	}
}
