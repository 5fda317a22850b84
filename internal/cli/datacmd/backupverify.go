package datacmd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/archive/restore"
	"github.com/holdfast-db/holdfast/internal/cli/archiveflags"
	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/cli/localnode"
	"github.com/holdfast-db/holdfast/internal/node/backup"
)

func newBackupVerifyCmd(env command.Env) *cobra.Command {
	var from archiveflags.Location
	var recovery archiveflags.Recovery
	var checksumsOnly, asJSON bool
	cmd := &cobra.Command{
		Use:   "verify [BACKUP]",
		Short: "Prove that a backup restores",
		Long: `Check the checksums of all backups and WAL. Then restore the newest backup to scratch space,
run pg_verifybackup, replay the WAL, run pg_amcheck, and record the result in the archive.
With a backup ID, check and restore only that backup, those that it builds on, and the WAL after it.

Exit code 3 means that a check failed, or that the backup is suspect.
Exit code 2 means that a check could not run.`,
		Example: "  holdfast backup verify --from s3://backups/pg/shop\n  holdfast backup verify --from s3://backups/pg/shop --checksums-only",
		Args:    command.WantArgs(0, 1),
		RunE: func(cmd *cobra.Command, args []string) error {
			o := restore.VerifyOptions{Options: recovery.Options, ChecksumsOnly: checksumsOnly}
			if len(args) > 0 {
				o.Backup = args[0]
			}
			a, err := from.Open(cmd.Context(), o.Options)
			if err != nil {
				return err
			}
			if o.BinDir == "" {
				o.BinDir = from.BinDir(cmd.Context())
			}
			var done func()
			o.Progress, done = archiveflags.Progress(env)
			var v archive.Verification
			verify := func(ctx context.Context) (err error) {
				v, err = restore.Verify(ctx, a, o)
				return err
			}
			if checksumsOnly {
				err = verify(cmd.Context())
			} else {
				err = localnode.SpareReserves(cmd.Context(), env, from.ConfigFile(), o.Dir, &o.Options, verify)
			}
			from.Tell(cmd.Context(), a, backup.OpRefresh)
			done()
			if errors.Is(err, restore.ErrNotRecorded) {
				fmt.Fprintln(env.Stderr, "warning:", err)
			} else if err != nil {
				return archiveflags.WithExitCode(err)
			}
			if err := command.PrintResult(env, asJSON, v, printVerification); v.OK && v.Suspect == "" {
				return err
			}
			return command.WithCode(command.ExitBroken, command.ErrSilent)
		},
	}
	from.Register(cmd, env)
	recovery.Register(cmd, env)
	cmd.Flags().StringVar(&recovery.Options.Dir, "scratch", "/var/tmp", "`directory` with room for a copy of the database")
	cmd.Flags().BoolVar(&checksumsOnly, "checksums-only", false, "read every object, but restore nothing")
	cmd.Flags().BoolVar(&asJSON, "json", false, "print JSON")
	return cmd
}

func printVerification(w io.Writer, v archive.Verification) {
	switch {
	case !v.OK:
		fmt.Fprintln(w, "Verification FAILED.")
	case v.Suspect != "":
		fmt.Fprintf(w, "Backup %s is NOT proven: %s. It may lack rows, which no check can show. Use another backup, or take a new one.\n", v.Backup, v.Suspect)
	case v.EndLSN == 0:
		fmt.Fprintln(w, "All checksums match. No restore was tried.")
	default:
		fmt.Fprintf(w, "Verification passed in %.1f s.\n", v.Seconds)
	}
	for _, d := range v.Damage {
		fmt.Fprintf(w, "  %s is %s\n", d.Key, d.Reason)
	}
	if v.Failure != "" {
		fmt.Fprintln(w, v.Failure)
	}
	if v.EndLSN != 0 {
		fmt.Fprintf(w, "Restored backup %s up to LSN %s. Passed: %s.\n", v.Backup, v.EndLSN, strings.Join(v.Passed, ", "))
	}
	for _, why := range v.Skipped {
		fmt.Fprintf(w, "Skipped %s.\n", why)
	}
	if len(v.Damage) > 0 {
		fmt.Fprintln(w, "Replace these objects from a copy, or take a new backup with `holdfast backup create`.")
		fmt.Fprintln(w, "Damaged objects fail every verification until they are pruned. `holdfast backup prune --keep 1` prunes now, and gives up the restore points before the newest full backup.")
	}
}
