package cmdtree

import (
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"github.com/holdfast-db/holdfast/internal/cli/command"
)

func newReferenceCmd(env command.Env) *cobra.Command {
	var man bool
	cmd := &cobra.Command{
		Use:     "reference",
		Short:   "Print the command reference as Markdown or as a man page",
		Example: "  holdfast reference --man | man -l -",
		Hidden:  true,
		RunE: func(cmd *cobra.Command, _ []string) error {
			render := MarkdownReference
			if man {
				render = manPage
			}
			_, err := io.WriteString(env.Stdout, render(cmd.Root()))
			return err
		},
	}
	cmd.Flags().BoolVar(&man, "man", false, "print a man page")
	return cmd
}

// Documented returns the visible commands below parent, depth first.
func Documented(parent *cobra.Command) (all []*cobra.Command) {
	for _, cmd := range parent.Commands() {
		if cmd.IsAvailableCommand() && cmd.Name() != "completion" {
			all = append(append(all, cmd), Documented(cmd)...)
		}
	}
	return all
}

// commandDetails is a command's help without its summary line.
func commandDetails(cmd *cobra.Command) string {
	return helpBlock(synopsis(cmd), cmd.Long, flagHelp(cmd, true), cmd.Example)
}

func synopsis(cmd *cobra.Command) string {
	if cmd.HasAvailableSubCommands() && cmd.Use == cmd.Name() && !cmd.HasAvailableLocalFlags() {
		return cmd.CommandPath() + " COMMAND"
	}
	return cmd.UseLine()
}

func helpBlock(text, long, flags, examples string) string {
	for _, part := range [][2]string{{"", long}, {"", flags}, {"Examples:\n", examples}} {
		if part[1] != "" {
			text += "\n\n" + part[0] + strings.TrimRight(part[1], "\n")
		}
	}
	return text
}

func manPage(root *cobra.Command) string {
	var b strings.Builder
	fmt.Fprintf(&b, ".TH HOLDFAST 1 \"\" \"holdfast %s\"\n.SH NAME\nholdfast \\- %s\n", roff(root.Version), roff(root.Short))
	fmt.Fprintf(&b, ".SH SYNOPSIS\n.B holdfast\nCOMMAND [flags]\n.SH DESCRIPTION\n%s\n.SH COMMANDS\n", roff(root.Long))
	for _, cmd := range Documented(root) {
		fmt.Fprintf(&b, ".SS %s\n%s.\n.PP\n.nf\n%s\n.fi\n", roff(cmd.CommandPath()), roff(cmd.Short), roff(commandDetails(cmd)))
	}
	b.WriteString(".SH EXIT STATUS\n")
	for _, e := range command.ExitCodes {
		fmt.Fprintf(&b, ".TP\n.B %d\n%s\n", e.Code, roff(e.Meaning))
	}
	b.WriteString(".SH FILES\n.TP\n.I /etc/holdfast/CLUSTER/node.yaml\nA node's configuration. HOLDFAST_CONFIG names another file.\n" +
		".TP\n.I /usr/share/doc/holdfast/docs\nThe manual.\n")
	return b.String()
}

// roff escapes text so that examples can be copied from the rendered page.
var roff = strings.NewReplacer(`\`, `\e`, "-", `\-`, "'", `\(aq`, "`", `\(ga`, "~", `\(ti`, "\n.", "\n\\&.").Replace
