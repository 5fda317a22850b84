package postmaster

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strings"

	"github.com/holdfast-db/holdfast/internal/node/instance/pgconf"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgenv"
)

// SingleUser runs statements, one per line, in the postgres database of a stopped server, and
// creates that database if it is missing. Without statements it only performs crash recovery.
func SingleUser(ctx context.Context, en *pgenv.Env, sql string) error {
	err := SingleUserIn(ctx, en, "postgres", sql)
	if err == nil || !strings.Contains(err.Error(), `database "postgres"`) { // single-user mode has no SQLSTATEs; lc_messages is C
		return err
	}
	if sql == "" {
		return SingleUserIn(ctx, en, "template0", "")
	}
	if err := SingleUserIn(ctx, en, "template0", "CREATE DATABASE postgres TEMPLATE template0\n"); err != nil {
		return err
	}
	return SingleUserIn(ctx, en, "postgres", sql)
}

// SingleUserIn runs statements, one per line, in single-user mode with local commits. It also
// performs crash recovery.
func SingleUserIn(ctx context.Context, en *pgenv.Env, database, sql string) error {
	args := append([]string{"--single", "-D", en.DataDir}, pgconf.AgentSettings(en.Major).SingleUserArgs()...)
	args = append(args, pgconf.StartLimits(en).Args()...)
	// Keep all WAL: a following pg_rewind needs a checkpoint before the fork.
	for _, kv := range []string{pgconf.KeepSetting + "=" + pgconf.KeepAll, "log_min_messages=warning", "log_destination=stderr", "logging_collector=off", "fsync=on",
		"data_directory=" + en.DataDir, "hba_file=" + filepath.Join(en.DataDir, "pg_hba.conf"), "ident_file=" + filepath.Join(en.DataDir, "pg_ident.conf")} {
		args = append(args, "-c", kv)
	}
	c := en.Command(ctx, "postgres", append(args, database)...)
	c.Stdin = strings.NewReader(sql)
	var complaint bytes.Buffer
	c.Stderr = &complaint
	err := pgenv.Run(c)
	for line := range strings.Lines(complaint.String()) {
		if strings.Contains(line, "ERROR:") || strings.Contains(line, "FATAL:") {
			return errors.New(strings.TrimSpace(line))
		}
	}
	if err != nil {
		return fmt.Errorf("postgres --single: %w: %s", err, pgenv.LastLines(complaint.String(), 3))
	}
	return nil
}
