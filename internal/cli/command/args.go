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

// WantArgs refuses fewer arguments than least, and more than most where that is
// not negative: it says which one is missing, with the command's own example.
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

// ErrNobody says that there was nobody to answer.
var ErrNobody = WithCode(ExitRefused, errors.New("nothing was done: this command needs confirmation; check `holdfast status`, then add --yes"))

// Confirm says what a command is about to cost, and waits for a yes; yes stands for it.
func Confirm(env Env, yes bool, cost string) error {
	if _, err := fmt.Fprintln(env.Stdout, cost); err != nil || yes {
		return err
	}
	fmt.Fprint(env.Stdout, "Type yes to go on: ")
	line, err := bufio.NewReader(env.Stdin).ReadString('\n')
	switch {
	case errors.Is(err, io.EOF) && line == "":
		return ErrNobody
	case strings.TrimSpace(line) != "yes":
		return WithCode(ExitRefused, errors.New("nothing was done"))
	}
	return nil
}

var Continuation = regexp.MustCompile(` \\\n +`)

func FirstExample(cmd *cobra.Command) string {
	example, _, _ := strings.Cut(strings.TrimSpace(Continuation.ReplaceAllString(cmd.Example, " ")), "\n")
	return example
}
