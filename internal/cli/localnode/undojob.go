//go:build linux

package localnode

import (
	"context"
	"errors"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/undojob"
)

// UndoFlags are the flags that `undo` and `database restore` share.
type UndoFlags struct {
	agent           Agent
	ageIdentityFile string

	Yes, DryRun, AsJSON bool
}

// Register adds the flags to cmd.
func (f *UndoFlags) Register(cmd *cobra.Command) {
	f.agent.Register(cmd)
	flags := cmd.Flags()
	flags.StringVar(&f.ageIdentityFile, "age-identity-file", "", "`file` with the private key of an encrypted archive")
	flags.BoolVar(&f.DryRun, "dry-run", false, "only show what would change")
	flags.BoolVar(&f.Yes, "yes", false, "do not ask for confirmation")
	flags.BoolVar(&f.AsJSON, "json", false, "print JSON")
}

// NewJob completes o, and returns the job that will run it.
func (f *UndoFlags) NewJob(env command.Env, o *undojob.Order, progress archive.ProgressFunc) (job *undojob.Job, err error) {
	if f.ageIdentityFile != "" {
		if o.AgeIdentity, err = bucket.ReadAgeIdentity(f.ageIdentityFile); err != nil {
			return nil, err
		}
	}
	job = &undojob.Job{Progress: progress, Warn: func(text string) { fmt.Fprintf(env.Stderr, "Warning: %s.\n", text) }}
	job.Agent, err = f.agent.Client(env)
	return job, err
}

// Confirm keeps the prompt out of JSON, and returns at an interruption.
func (f *UndoFlags) Confirm(ctx context.Context, env command.Env, question string) error {
	if f.AsJSON {
		env.Stdout = env.Stderr
	}
	answered := make(chan error, 1)
	go func() { answered <- command.Confirm(env, f.Yes, question) }()
	select {
	case err := <-answered:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// UndoError gives an error of a job its exit code.
func UndoError(err error) error {
	failed, ok := errors.AsType[*undojob.Error](err)
	switch {
	case !ok:
		return WithExitCode(err)
	case failed.Refused, failed.Kind == api.FailureNoSpace:
		return command.WithCode(command.ExitRefused, err)
	case failed.Kind == api.FailureInvalid:
		return command.WithCode(command.ExitUsage, err)
	case failed.Kind == api.FailureDamage:
		return command.WithCode(command.ExitBroken, err)
	}
	return command.InfraError(err)
}
