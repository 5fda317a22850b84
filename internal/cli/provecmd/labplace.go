package provecmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"

	"github.com/spf13/cobra"

	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/lab/catalog"
	"github.com/holdfast-db/holdfast/internal/lab/place"
)

// addPlaceFlags adds the flags of every place in the catalog.
func addPlaceFlags(cmd *cobra.Command) {
	for _, kind := range catalog.Places() {
		for _, f := range kind.Flags {
			if cmd.Flags().Lookup(f.Name) == nil {
				cmd.Flags().StringP(f.Name, f.Shorthand, "", f.Usage)
			}
		}
	}
}

// placeFlags returns the values of the flags of the study's place, over those in saved.
// It refuses a flag of another place.
func placeFlags(cmd *cobra.Command, study *config.Study, saved map[string]string) (map[string]string, error) {
	own, err := catalog.Place(study.Place)
	if err != nil {
		return nil, study.At("place", err)
	}
	values := map[string]string{}
	maps.Copy(values, saved)
	for _, kind := range catalog.Places() {
		for _, f := range kind.Flags {
			if !cmd.Flags().Changed(f.Name) {
				continue
			}
			if !slices.ContainsFunc(own.Flags, func(o place.Flag) bool { return o.Name == f.Name }) {
				return nil, fmt.Errorf("--%s is for place %s, not %s: remove it or change --place", f.Name, kind.Name, own.Name)
			}
			if kind.Name != own.Name {
				continue
			}
			value := cmd.Flag(f.Name).Value.String()
			if f.Dir {
				if err := command.CheckDir("--"+f.Name, value); err != nil {
					return nil, err
				}
				if value, err = filepath.Abs(value); err != nil {
					return nil, command.InfraError(err)
				}
			}
			values[f.Name] = value
		}
	}
	return values, nil
}

// atPlace applies --place, which names a place or a place file.
func atPlace(study *config.Study, arg string) (*config.Study, error) {
	_, unknown := catalog.Place(arg)
	if unknown == nil {
		study.Place = arg
		return study, nil
	}
	data, err := config.ReadFile(arg)
	if errors.Is(err, os.ErrNotExist) {
		return nil, fmt.Errorf("--place: %w, or a YAML file that describes one", unknown)
	} else if err != nil {
		return nil, fmt.Errorf("--place: %w", err)
	}
	file, err := config.ParsePlace(arg, data)
	if err != nil {
		return nil, err
	}
	return study.MovedTo(file), nil
}

func newProvider(env command.Env, study *config.Study, flags map[string]string, progress func(string)) (place.Provider, error) {
	kind, err := catalog.Place(study.Place)
	if err != nil {
		return nil, study.At("place", err)
	}
	self, err := os.Executable()
	if err != nil {
		return nil, command.InfraError(fmt.Errorf("locate the holdfast binary: %w", err))
	}
	return kind.New(place.Options{
		Study: study, Flags: flags, Getenv: env.Getenv, Binary: cmp.Or(study.Binary, self), Self: self,
		StateDir: stateDir(env), Progress: progress,
	})
}

// confirmCost asks on standard error, which keeps --json clean, and gives up on Ctrl-C.
func confirmCost(ctx context.Context, env command.Env, yes bool, quote string) error {
	env.Stdout = env.Stderr
	answer := make(chan error, 1)
	go func() { answer <- command.Confirm(env, yes, quote) }()
	select {
	case <-ctx.Done():
		return command.WithCode(command.ExitInterrupted, errors.New("interrupted; nothing was created"))
	case err := <-answer:
		if errors.Is(err, command.ErrUnconfirmed) {
			return command.WithCode(command.ExitRefused, errors.New("nothing was created: this run costs money; confirm it with --yes"))
		}
		return err
	}
}

func newLabCleanCmd(env command.Env) *cobra.Command {
	var where string
	cmd := &cobra.Command{
		Use:   "clean",
		Short: "Remove what killed runs left at a place",
		Long: "Remove the processes, mounts, disks and rented servers of runs that were killed.\n" +
			"Run folders are not touched.",
		Example: "  holdfast lab clean\n  holdfast lab clean --place hetzner\n  holdfast lab clean --place hosts.yaml",
		RunE: func(cmd *cobra.Command, _ []string) error {
			study, err := atPlace(&config.Study{}, where)
			if err != nil {
				return err
			}
			flags, err := placeFlags(cmd, study, nil)
			if err != nil {
				return err
			}
			provider, err := newProvider(env, study, flags, command.NewProgress(env.Stderr).Step)
			if err != nil {
				return err
			}
			removed, err := provider.Clean(cmd.Context())
			for _, r := range removed {
				fmt.Fprintln(env.Stdout, r)
			}
			if err == nil && len(removed) == 0 {
				fmt.Fprintln(env.Stdout, "nothing to clean")
			}
			return command.InfraError(err)
		},
	}
	cmd.Flags().StringVar(&where, "place", "local", "a `place`, or a study or place file that describes one")
	addPlaceFlags(cmd)
	return cmd
}
