//go:build linux

package setupcmd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/holdfast-db/holdfast/internal/archive/restore"
	"github.com/holdfast-db/holdfast/internal/cli/archiveflags"
	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/cli/localnode"
	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/backup"
	"github.com/holdfast-db/holdfast/internal/node/maintenance"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
)

type rollbackCmd struct {
	maintenance.Rollback
	env                        command.Env
	target                     restore.Options
	typed                      string // the flags that name the target
	ageIdentityFile            string
	acceptLoss                 []string
	oldValues                  bool
	dryRun, yes, abort, asJSON bool
}

func newClusterRollbackCmd(env command.Env) *cobra.Command {
	var f localnode.Agent
	var recovery archiveflags.Recovery
	b := rollbackCmd{env: env}
	cmd := &cobra.Command{
		Use:   "rollback --to-time TIME",
		Short: "Move the cluster back to an earlier state",
		Long: "Restore a copy beside the running database, show what changes, and ask. Then stop writes and move all\n" +
			"members to the copy. Later commits stay in the archive, and --timeline alone brings them back.\n" +
			"Passwords, LOGIN, VALID UNTIL and sequences keep their present values.\n" +
			"Run an interrupted command again to continue it. See docs/cluster/rollback.md.",
		Example: "  holdfast cluster rollback --to-time \"14:30 UTC\"\n  holdfast cluster rollback --before-xid 7421 --dry-run",
		RunE: func(cmd *cobra.Command, _ []string) (err error) {
			b.target, b.typed, b.acceptLoss, b.Progress = recovery.Options, recovery.TypedTarget(), recovery.Accept, env.Stderr
			if b.abort && (b.dryRun || b.typed != "") {
				return errors.New("--abort takes no target and no --dry-run")
			}
			if b.Agent.Socket, err = f.Socket(env); err != nil {
				return err
			}
			return rollbackError(b.run(cmd.Context()))
		},
	}
	f.Register(cmd)
	recovery.RegisterTarget(cmd)
	recovery.RegisterAcceptLoss(cmd)
	archiveflags.TimelineFlag(cmd, &recovery.Options.Timeline)
	flags := cmd.Flags()
	flags.StringVar(&recovery.Options.Backup, "backup", "", "`ID` of the base backup (default: the newest that fits)")
	flags.StringVar(&b.ageIdentityFile, "age-identity-file", "", "`file` with the private key of an encrypted archive")
	flags.BoolVar(&b.oldValues, "old-values", false, "also take passwords, LOGIN, VALID UNTIL and sequences back to the target")
	flags.BoolVar(&b.dryRun, "dry-run", false, "only restore the copy and show what would change")
	flags.BoolVar(&b.abort, "abort", false, "remove the restored copies")
	flags.BoolVar(&b.yes, "yes", false, "do not ask for confirmation")
	flags.BoolVar(&b.asJSON, "json", false, "print JSON")
	return cmd
}

// rollbackError gives an error its exit code.
func rollbackError(err error) error {
	if _, coded := errors.AsType[*command.CodedError](err); coded || err == nil || errors.Is(err, command.ErrUnconfirmed) || errors.Is(err, context.Canceled) {
		return err
	}
	switch backup.KindOf(err) {
	case api.FailureDamage:
		return command.WithCode(command.ExitBroken, err)
	case api.FailureInvalid:
		return command.WithCode(command.ExitUsage, err)
	case api.FailureNoSpace:
		return command.WithCode(command.ExitRefused, fmt.Errorf("%w. Free space or enlarge the disk, and run the command again", err))
	case api.FailureOutage:
	}
	return localnode.WithExitCode(err)
}

func (b rollbackCmd) run(ctx context.Context) error {
	if b.abort {
		return b.discard(ctx)
	}
	s, err := b.Agent.Status(ctx)
	if err != nil {
		return err
	}
	last := s.Rollback
	repeated := last != nil && !b.dryRun && (b.typed == "" || b.typed == last.Target)
	switch {
	case repeated && last.Active():
		fmt.Fprintf(b.env.Stderr, "Continuing the rollback to %s.\n", last.To)
		return b.follow(ctx, last.Since, nil)
	case repeated && last.Phase == cluster.RollbackDone && !last.Reported && !b.nameWasReused(ctx, last.To):
		return b.report(ctx, last)
	case b.typed == "":
		return command.WithCode(command.ExitUsage, errors.New("name the target with --to-time, --to-lsn, --to-name or --before-xid, or undo a rollback with --timeline"))
	case last != nil && last.Phase == cluster.RollbackAbandoned:
		fmt.Fprintf(b.env.Stderr, "The last rollback was abandoned: %s.\n", last.Reason)
	}
	start, plan, err := b.prepare(ctx, s.Cluster)
	if err != nil {
		return err
	}
	if refusal := archiveflags.RefuseLosses(plan.Losses, b.acceptLoss, "Nothing has changed. "+copyStays); refusal != nil {
		if err := command.PrintResult(b.env, b.asJSON, plan, func(w io.Writer, plan rollbackPlan) { plan.print(w) }); err != nil {
			return err
		}
		return refusal
	}
	if b.dryRun {
		return command.PrintResult(b.env, b.asJSON, plan, func(w io.Writer, plan rollbackPlan) {
			plan.print(w)
			fmt.Fprintln(w, "\nNothing has changed. To roll back, run the command without --dry-run. "+copyStays)
		})
	}
	if err := b.confirm(ctx, plan); err != nil {
		return err
	}
	return b.start(ctx, start, plan)
}

// repeatWindow is how long after a rollback the same command is taken for a repeat of the interrupted one.
const repeatWindow = 15 * time.Minute

// mayWantAnother reports whether the command may mean a new rollback, although it repeats the words of
// one that has ended. That is so long afterwards, or with a relative time that now lies after that one.
func (b rollbackCmd) mayWantAnother(ended, now time.Time) bool {
	isLate := b.typed != "" && now.Sub(ended) > repeatWindow
	return isLate || b.target.Target.Time.After(ended)
}

// report prints the outcome of a rollback that ended while no command was following it. If the user may
// want another, the command neither begins one nor succeeds.
func (b rollbackCmd) report(ctx context.Context, last *api.Rollback) error {
	fmt.Fprintf(b.env.Stderr, "This rollback ended at %s, after its command was interrupted. Commits since then stay.\n", last.Ended.Local().Format(time.DateTime))
	if err := b.follow(ctx, last.Since, nil); err != nil {
		return err
	}
	if b.mayWantAnother(last.Ended, time.Now()) {
		return command.WithCode(command.ExitRefused, errors.New("that is the outcome of the earlier command, and nothing has changed now: to roll back once more, run the command again"))
	}
	return nil
}

// nameWasReused reports whether --to-name now means a restore point that was created after the rollback.
func (b rollbackCmd) nameWasReused(ctx context.Context, to api.Position) bool {
	if b.target.Target.Name == "" {
		return false
	}
	q, err := b.locate(ctx)
	end, _ := wal.ParseLSN(to.LSN) // the agent has formatted it
	return err == nil && q.Location.Stop > end
}

// locate returns a request with the target's place in the archive.
func (b rollbackCmd) locate(ctx context.Context) (q api.RollbackRequest, err error) {
	q = api.RollbackRequest{Op: api.RollbackLocate, Target: b.target.Target, Timeline: b.target.Timeline, Backup: b.target.Backup}
	if b.ageIdentityFile != "" {
		if q.AgeIdentity, err = bucket.ReadAgeIdentity(b.ageIdentityFile); err != nil {
			return q, command.WithCode(command.ExitUsage, err)
		}
	}
	located, err := b.Ask(ctx, q)
	q.Location = located.Location
	return q, err
}

const copyStays = "The copy stays for a day, or until `holdfast cluster rollback --abort`."

// prepare has the members restore their copies. It returns the request that would start the rollback.
func (b rollbackCmd) prepare(ctx context.Context, name string) (q api.RollbackRequest, plan rollbackPlan, err error) {
	what := archiveflags.DescribeTarget(b.target.Target)
	if b.target.Timeline != 0 {
		what += fmt.Sprintf(" of timeline %d", b.target.Timeline)
	}
	fmt.Fprintf(b.env.Stderr, "Restoring a copy of %s to %s\n", name, what)
	if q, err = b.locate(ctx); err != nil {
		return q, plan, err
	}
	progress, done := archiveflags.Progress(b.env)
	members, err := b.Restore(ctx, q, progress)
	done()
	switch {
	case ctx.Err() != nil:
		fmt.Fprintln(b.env.Stderr, "Nothing has changed, and the members go on restoring. Run the command again to continue. "+copyStays)
		return q, plan, ctx.Err()
	case !slices.Contains([]api.FailureKind{"", api.FailureOutage}, backup.KindOf(err)): // another attempt would fail too
		_, _ = b.Ask(ctx, api.RollbackRequest{Op: api.RollbackDiscard}) // otherwise they expire
		return q, plan, err
	case err != nil:
		return q, plan, err
	}
	q = api.RollbackRequest{Op: api.RollbackPreview, Location: q.Location, Copy: members[0].Copy.Incarnation, Typed: b.typed, OldValues: b.oldValues, AgeIdentity: q.AgeIdentity}
	shown, err := b.Ask(ctx, q)
	q.Op, q.Since = api.RollbackStart, shown.Since
	return q, newRollbackPlan(q.Location, members, shown.Preview), err
}

// confirm discards the copies if the answer is no.
func (b rollbackCmd) confirm(ctx context.Context, plan rollbackPlan) error {
	env := b.env
	if b.asJSON {
		env.Stdout = env.Stderr
	}
	plan.print(env.Stdout)
	answer := make(chan error, 1)
	go func() { answer <- command.Confirm(env, b.yes, "") }()
	var err error
	select {
	case <-ctx.Done():
		err = ctx.Err()
	case err = <-answer:
	}
	if _, declined := errors.AsType[*command.CodedError](err); declined && !errors.Is(err, command.ErrUnconfirmed) {
		_, _ = b.Ask(ctx, api.RollbackRequest{Op: api.RollbackDiscard}) // otherwise they expire
	} else if err != nil {
		fmt.Fprintln(env.Stderr, "\nNothing has changed. "+copyStays)
	}
	return err
}

func (b rollbackCmd) start(ctx context.Context, q api.RollbackRequest, plan rollbackPlan) error {
	r, err := b.Ask(ctx, q)
	if err == nil {
		return b.follow(ctx, r.Since, &plan.Changes)
	}
	if r.Error == "" || r.Unknown {
		fmt.Fprintln(b.env.Stderr, "The rollback may have begun. Run the same command again.")
	}
	return err
}

// follow waits for the rollback's end, and prints the outcome. changes is nil if it is not known.
func (b rollbackCmd) follow(ctx context.Context, since uint64, changes *api.Changes) error {
	s, err := b.Follow(ctx, since)
	if err == nil {
		fmt.Fprintln(b.env.Stderr, "  writes are open; archiving the new timeline")
		if err = b.AwaitArchive(ctx); err != nil && ctx.Err() == nil {
			err = fmt.Errorf("the cluster is rolled back, but a restore would still give the old state: %w. See `holdfast status`, then run the command again", err)
		}
	}
	if ctx.Err() != nil {
		fmt.Fprintln(b.env.Stderr, "The agents go on with the rollback. Run the same command again to see the outcome.")
	}
	if err != nil {
		return err
	}
	if now, err := b.Agent.Status(ctx); err == nil && now.Open { // the primary may have changed during the wait
		s.Primary, s.Timeline = now.Primary, now.Timeline
	}
	result := newRollbackResult(s, changes, b.ageIdentityFile)
	listed, err := b.Ask(ctx, api.RollbackRequest{Op: api.RollbackPrepared})
	if err != nil {
		fmt.Fprintf(b.env.Stderr, "Warning: cannot list the prepared transactions that have returned (%v). Check pg_prepared_xacts.\n", err)
	}
	result.Prepared, result.NotCarried = listed.Prepared, listed.NotCarried
	if err := command.PrintResult(b.env, b.asJSON, result, printRollbackResult); err != nil {
		return err
	}
	_, _ = b.Ask(ctx, api.RollbackRequest{Op: api.RollbackFinish, Since: since}) // otherwise the same command prints the outcome once more
	return nil
}

func (b rollbackCmd) discard(ctx context.Context) error {
	r, err := b.Ask(ctx, api.RollbackRequest{Op: api.RollbackDiscard})
	if err != nil {
		return err
	}
	var problems []string
	for _, m := range r.Members {
		if m.Error != "" {
			problems = append(problems, m.Node+": "+m.Error)
		}
	}
	if slices.ContainsFunc(r.Members, func(m api.RollbackMember) bool { return m.Error != "" && !m.Unreachable }) {
		return fmt.Errorf("a restored copy remains on %s", strings.Join(problems, "; on "))
	}
	for _, text := range problems {
		fmt.Fprintf(b.env.Stderr, "Warning: %s. A copy there is removed within a day.\n", text)
	}
	type result struct {
		OK bool `json:"ok"`
	}
	return command.PrintResult(b.env, b.asJSON, result{true}, func(w io.Writer, _ result) {
		fmt.Fprintln(w, "No restored copy remains, and the cluster is unchanged.")
	})
}
