package cmdtree

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// People guess commands and flags. A guess with one meaning works, and any other is
// answered with the command that was probably meant.

// underCluster are the top-level commands that also work after `cluster`.
var underCluster = []string{"status", "switchover", "failover", "pause", "resume", "restart", "fence", "unfence", "reinit", "dsn", "upgrade", "config"}

// synonyms are other tools' words for our commands.
var synonyms = map[string][]string{
	"list": {"status"}, "ls": {"status"}, "members": {"status"}, "info": {"status"}, "health": {"status"},
	"promote": {"switchover", "sqlite promote"}, "bootstrap": {"cluster init"}, "create": {"cluster init", "backup create"},
	"install": {"cluster deploy"}, "add": {"cluster join"}, "remove": {"cluster leave"}, "edit-config": {"config set"},
	"show-config": {"config list"}, "validate": {"config check"}, "backups": {"backup list"}, "pitr": {"restore"},
	"migrate": {"import"}, "bench": {"lab run"},
}

// localSynonyms are other words for a subcommand, in each group that has one of that name.
var localSynonyms = map[string][]string{
	"ls": {"list"}, "show": {"list", "status"}, "get": {"list"}, "status": {"list"}, "list": {"status"}, "new": {"create", "init"},
	"create": {"init", "issue"}, "add": {"join", "create", "issue"}, "validate": {"check", "verify"}, "check": {"verify"},
	"rm": {"drop", "leave", "prune", "revoke"}, "remove": {"drop", "leave", "prune", "revoke"}, "delete": {"drop", "leave", "prune", "revoke"},
	"switchover": {"promote"}, "failover": {"promote"},
}

// flagSynonyms are accepted wherever a command has only the other name.
var flagSynonyms = map[string]string{"check": "dry-run", "dry-run": "check", "bin": "pg-bin", "pg-bin": "bin", "file": "filename"}

// ResolveCommand returns args with an accepted guess replaced. It refuses an unknown
// command before any flag is parsed, since the flags belong to the one that was meant.
func ResolveCommand(root *cobra.Command, args []string) ([]string, error) {
	if len(args) > 0 && args[0] == "help" {
		rest, err := ResolveCommand(root, args[1:])
		return append([]string{"help"}, rest...), err
	}
	if len(args) > 0 && (args[0] == "completion" || strings.HasPrefix(args[0], cobra.ShellCompRequestCmd)) {
		return args, nil
	}
	if len(args) > 1 && (args[0] == "cluster" && slices.Contains(underCluster, args[1]) || args[0] == "backup" && args[1] == "restore") {
		args = args[1:]
	}
	cmd, rest, _ := root.Find(args)
	if len(rest) == 0 || strings.HasPrefix(rest[0], "-") || !cmd.HasAvailableSubCommands() {
		return args, nil
	}
	hasDisk := slices.ContainsFunc(rest, func(arg string) bool { return strings.HasPrefix(arg, "--disk") })
	if IsGroup(cmd) || !hasDisk && guessCommands(cmd, rest[0]) != nil {
		return nil, knownCommand(cmd, rest)
	}
	return args, nil
}

// IsGroup reports whether an argument of cmd can only be a subcommand. simdisk also takes two paths.
func IsGroup(cmd *cobra.Command) bool {
	return cmd.HasAvailableSubCommands() && !strings.Contains(cmd.Use, "MOUNTPOINT")
}

// knownCommand refuses what is no command, and says which one may have been meant.
func knownCommand(cmd *cobra.Command, args []string) error {
	err := cobra.NoArgs(cmd, args)
	if err == nil {
		return nil
	}
	if like := guessCommands(cmd, strings.ToLower(args[0])); len(like) > 0 {
		return fmt.Errorf("%w: did you mean `%s`?", err, strings.Join(like, "` or `"))
	}
	return fmt.Errorf("%w: `%s --help` lists them", err, cmd.CommandPath())
}

// guessCommands prefers a real word to a likely typo, so that `init` does not lead to `reinit`.
func guessCommands(parent *cobra.Command, word string) []string {
	root := parent.Root()
	top := func(c *cobra.Command) bool { return c.Parent() == root }
	for _, matches := range []func(*cobra.Command) bool{
		func(c *cobra.Command) bool {
			return c.Parent() == parent && (c.Name() == word || slices.Contains(localSynonyms[word], c.Name()) && parent != root)
		},
		func(c *cobra.Command) bool {
			return slices.Contains(synonyms[word], strings.TrimPrefix(c.CommandPath(), root.Name()+" "))
		},
		func(c *cobra.Command) bool { return c.Name() == word && (top(c) || c.Parent().Name() == "cluster") },
		func(c *cobra.Command) bool { return c.Name() == word },
		func(c *cobra.Command) bool { return c.Parent() == parent && resembles(word, c.Name(), 1) },
		func(c *cobra.Command) bool { return c.Parent().Name() == "cluster" && resembles(word, c.Name(), 1) },
		func(c *cobra.Command) bool { return (c.Parent() == parent || top(c)) && resembles(word, c.Name(), 2) },
	} {
		var paths []string
		for _, c := range Documented(root) {
			if matches(c) && (parent == root || job(c) == job(parent)) {
				paths = append(paths, c.CommandPath())
			}
		}
		if len(paths) > 0 {
			return paths
		}
	}
	return nil
}

// job is the group of cmd in the top-level help. A cluster's groups count as one.
func job(cmd *cobra.Command) string {
	for cmd.GroupID == "" && cmd.HasParent() {
		cmd = cmd.Parent()
	}
	if cmd.GroupID == "setup" || cmd.GroupID == "data" {
		return "run"
	}
	return cmd.GroupID
}

// resembles reports whether typed is the start of name, or within that many typos of it.
func resembles(typed, name string, typos int) bool {
	return len(typed) > 2 && strings.HasPrefix(name, typed) || editDistance(typed, name) <= min(typos, len(name)/3)
}

// editDistance counts insertions, deletions, replacements and swaps of neighbours.
func editDistance(a, b string) int {
	d := make([][]int, len(a)+1)
	for i := range d {
		d[i] = make([]int, len(b)+1)
		for j := range d[i] {
			d[i][j] = max(i, j)
			if i == 0 || j == 0 {
				continue
			}
			replace := d[i-1][j-1]
			if a[i-1] != b[j-1] {
				replace++
			}
			d[i][j] = min(replace, d[i-1][j]+1, d[i][j-1]+1)
			if i > 1 && j > 1 && a[i-1] == b[j-2] && a[i-2] == b[j-1] {
				d[i][j] = min(d[i][j], d[i-2][j-2]+1)
			}
		}
	}
	return d[len(a)][len(b)]
}

// acceptFlagSynonyms also accepts underscores for hyphens.
func acceptFlagSynonyms(cmd *cobra.Command) {
	has := map[string]bool{}
	cmd.Flags().VisitAll(func(f *pflag.Flag) { has[f.Name] = true })
	cmd.Flags().SetNormalizeFunc(func(_ *pflag.FlagSet, name string) pflag.NormalizedName {
		if hyphens := strings.ReplaceAll(name, "_", "-"); !has[name] && has[hyphens] {
			name = hyphens
		} else if !has[name] && has[flagSynonyms[hyphens]] {
			name = flagSynonyms[hyphens]
		}
		return pflag.NormalizedName(name)
	})
}

// flagError adds the flags that may have been meant.
func flagError(cmd *cobra.Command, err error) error {
	var like []string
	if unknown, ok := errors.AsType[*pflag.NotExistError](err); ok && unknown.GetSpecifiedShortnames() == "" {
		name := unknown.GetSpecifiedName()
		cmd.Flags().VisitAll(func(f *pflag.Flag) {
			if !f.Hidden && (resembles(name, f.Name, 2) || strings.HasSuffix(f.Name, "-"+name)) {
				like = append(like, "--"+f.Name)
			}
		})
	}
	if len(like) > 0 && len(like) < 4 {
		return fmt.Errorf("%w: did you mean %s? See `%s --help`", err, strings.Join(like, " or "), cmd.CommandPath())
	}
	return fmt.Errorf("%w; see `%s --help`", err, cmd.CommandPath())
}
