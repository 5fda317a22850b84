package cmdtree

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/text/termtext"
)

// applyConventions gives cmd and its subcommands the same help layout and the same errors.
// A command without Args takes no arguments, and one without RunE prints its help.
func applyConventions(cmd *cobra.Command) {
	cmd.Long, cmd.Example = command.WrapParagraphs(strings.TrimSpace(cmd.Long)), wrapExamples(cmd.Example)
	check := cmd.Args
	if IsGroup(cmd) {
		check = knownCommand
	} else if check == nil {
		check = command.WantArgs(0, 0)
	}
	cmd.Args = func(cmd *cobra.Command, args []string) error {
		if err := check(cmd, args); err != nil {
			return err
		}
		return requiredFlags(cmd)
	}
	if !cmd.Runnable() {
		cmd.RunE = func(cmd *cobra.Command, _ []string) error { return cmd.Help() }
	}
	acceptFlagSynonyms(cmd)
	for _, sub := range cmd.Commands() {
		applyConventions(sub)
	}
}

func requiredFlags(cmd *cobra.Command) (err error) {
	cmd.Flags().VisitAll(func(f *pflag.Flag) {
		if _, required := f.Annotations[cobra.BashCompOneRequiredFlag]; required && !f.Changed && err == nil {
			err = fmt.Errorf("--%s is missing, as in: %s", f.Name, command.FirstExample(cmd))
		}
	})
	return err
}

var shellPart = regexp.MustCompile(`\s*(--\S+ +)?('[^']*'|"[^"]*"|\S)+`)

// wrapExamples continues long commands with a backslash, and keeps each flag with its value.
func wrapExamples(text string) string {
	lines := strings.Split(text, "\n")
	for i, line := range lines {
		if command.Widest(line) > command.HelpWidth && !strings.Contains(line, "#") {
			parts := shellPart.FindAllString(line, -1)
			for j := 1; j < len(parts); j++ {
				parts[j] = strings.TrimSpace(parts[j])
			}
			lines[i] = strings.Join(termtext.Fill(parts, command.HelpWidth-2, "    "), " \\\n")
		}
	}
	return strings.Join(lines, "\n")
}

// rareFlags are the sections that --help only names. `holdfast help COMMAND` describes them.
var rareFlags = []struct {
	title, command string // "" for every command
	names          *regexp.Regexp
}{
	{"Start from an archive", "init", regexp.MustCompile(`^(from-|to-|before-xid|accept-loss)`)},
	{"Special cases", "restore", regexp.MustCompile(`^(accept-loss|keep-jobs|old-archive|jobs|user|wait)$`)},
	{"Paths and ports", "init", regexp.MustCompile(`^(etc|state|run|data|bin|user|(agent-|http-)?port)$`)},
	{"Bucket access", "init", regexp.MustCompile(`^archive-`)},
	{"Bucket access", "", regexp.MustCompile(`(^|-)(aws-profile|ca-file|path-style|region|age-identity-file)$|^age-recipient$`)},
	{"What to install", "deploy", regexp.MustCompile(`^(binary|package|postgres|pgdg|database|reboot)$`)},
	{"Reaching the hosts", "deploy", regexp.MustCompile(`^(ssh|ssh-config|timeout|only|forget-proxy)$`)},
	{"Changes for all members", "deploy", regexp.MustCompile(`^(keep|(copy-)?bucket-key)$`)},
	{"Limits", "proxy", regexp.MustCompile(`^(max-.*|hold-timeout)$`)},
	{"On a member", "diagnose", regexp.MustCompile(`^(config|member)$`)},
	{"With --write", "advise", regexp.MustCompile(`^(setup|name|archive|archive-endpoint|node)$`)},
}

// flagHelp lists the flags of cmd by section, except those in omit. Unless full, it only names the rare ones.
func flagHelp(cmd *cobra.Command, full bool, omit ...string) string {
	common, sections := pflag.NewFlagSet("", pflag.ContinueOnError), map[string]*pflag.FlagSet{}
	common.SortFlags = cmd.Flags().SortFlags
	var titles []string
	add := func(f *pflag.Flag) {
		if slices.Contains(omit, f.Name) {
			return
		}
		for _, s := range rareFlags {
			if (s.command == "" || s.command == cmd.Name()) && s.names.MatchString(f.Name) {
				if sections[s.title] == nil {
					sections[s.title], titles = pflag.NewFlagSet("", pflag.ContinueOnError), append(titles, s.title)
				}
				sections[s.title].AddFlag(f)
				return
			}
		}
		if f.Name != "help" {
			common.AddFlag(f)
		}
	}
	cmd.LocalFlags().VisitAll(add)
	cmd.InheritedFlags().VisitAll(add)
	if !common.HasAvailableFlags() {
		return ""
	}
	text := "Flags:\n" + flagUsages(common)
	if !full && len(titles) > 0 {
		text += fmt.Sprintf("\nMore flags, described by `holdfast help%s`:\n", strings.TrimPrefix(cmd.CommandPath(), cmd.Root().Name()))
	}
	for _, title := range titles {
		if full {
			text += "\n" + title + ":\n" + flagUsages(sections[title])
			continue
		}
		words := []string{"  " + title + ":"}
		sections[title].VisitAll(func(f *pflag.Flag) { words = append(words, "--"+f.Name) })
		text += strings.Join(termtext.Fill(words, command.HelpWidth, "    "), "\n") + "\n"
	}
	return strings.TrimRight(text, "\n")
}

// flagUsages describes flags as pflag does, but without "[=true|false]" after each switch.
func flagUsages(flags *pflag.FlagSet) string {
	shown := pflag.NewFlagSet("", pflag.ContinueOnError)
	shown.SortFlags = false
	flags.VisitAll(func(f *pflag.Flag) {
		plain := *f
		if f.Value.Type() == "bool" {
			plain.Value = struct{ pflag.Value }{f.Value} // hides IsBoolFlag
		}
		shown.AddFlag(&plain)
	})
	return shown.FlagUsagesWrapped(command.HelpWidth)
}

var cobraFlagSections = regexp.MustCompile(`(?s)\n\nFlags:\n.*?\n(\n|$)(Global Flags:\n.*?\n(\n|$))?`)

// printHelp is cobra's help with our list of flags.
func printHelp(cmd *cobra.Command, _ []string) {
	asked, _ := cmd.Flags().GetBool("help")
	usage := cobraFlagSections.ReplaceAllLiteralString(cmd.UsageString(), strings.TrimRight("\n\n"+flagHelp(cmd, !asked), "\n")+"\n\n")
	fmt.Fprintf(cmd.OutOrStdout(), "%s\n\n%s\n", cmp.Or(cmd.Long, cmd.Short), strings.TrimRight(usage, "\n"))
}
