package command

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"regexp"
	"strings"

	"github.com/spf13/cobra"
)

// WantArgs accepts from least to most arguments. A negative most means no limit.
// Its error names the missing argument and shows the command's first example.
func WantArgs(least, most int) cobra.PositionalArgs {
	return func(cmd *cobra.Command, args []string) error {
		_, rest, _ := strings.Cut(cmd.Use, " ")
		switch {
		case len(args) < least:
			example := FirstExample(cmd)
			if example == "" {
				example = cmd.CommandPath() + " " + rest
			}
			return fmt.Errorf("%s is missing, as in: %s", argName(rest, len(args)), example)
		case most >= 0 && len(args) > most:
			return fmt.Errorf("%q is one argument too many; it is: %s", args[most], strings.TrimSpace(cmd.CommandPath()+" "+rest))
		}
		return nil
	}
}

// argName is how a usage calls its argument i.
func argName(usage string, i int) string {
	flag := false
	for _, w := range strings.Fields(usage) {
		value := flag && !strings.HasPrefix(w, "[") // of the flag before it
		flag = strings.HasPrefix(w, "-")
		if flag || value {
			continue
		}
		if i == 0 {
			return strings.TrimSuffix(w, "...")
		}
		i--
	}
	return "an argument"
}

// ErrUnconfirmed means that standard input ended before the prompt was answered.
var ErrUnconfirmed = WithCode(ExitRefused, errors.New("nothing was done: this command needs confirmation; check `holdfast status`, then add --yes"))

// Confirm prints the consequence and prompts, unless --yes is set.
func Confirm(env Env, yes bool, consequence string) error {
	if _, err := fmt.Fprintln(env.Stdout, consequence); err != nil || yes {
		return err
	}
	fmt.Fprint(env.Stdout, "Type yes to go on: ")
	line, err := bufio.NewReader(env.Stdin).ReadString('\n')
	switch {
	case errors.Is(err, io.EOF) && line == "":
		return ErrUnconfirmed
	case strings.TrimSpace(line) != "yes":
		return WithCode(ExitRefused, errors.New("nothing was done"))
	}
	return nil
}

// Continuation matches the break in an example that continues on the next line.
var Continuation = regexp.MustCompile(` \\\n +`)

// FirstExample returns the command's first example on one line.
func FirstExample(cmd *cobra.Command) string {
	example, _, _ := strings.Cut(strings.TrimSpace(Continuation.ReplaceAllString(cmd.Example, " ")), "\n")
	return example
}
