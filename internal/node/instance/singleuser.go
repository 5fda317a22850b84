package instance

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strings"
)

// singleUser runs statements, one per line, in the postgres database of a stopped server, and
// creates that database if it is missing. Without statements it only performs crash recovery.
func singleUser(ctx context.Context, en *env, sql string) error {
	err := singleUserIn(ctx, en, "postgres", sql)
	if err == nil || !strings.Contains(err.Error(), `database "postgres"`) { // single-user mode has no SQLSTATEs; lc_messages is C
		return err
	}
	if sql == "" {
		return singleUserIn(ctx, en, "template0", "")
	}
	if err := singleUserIn(ctx, en, "template0", "CREATE DATABASE postgres TEMPLATE template0\n"); err != nil {
		return err
	}
	return singleUserIn(ctx, en, "postgres", sql)
}

// singleUserIn runs statements, one per line, in single-user mode with local commits. It also
// performs crash recovery.
func singleUserIn(ctx context.Context, en *env, database, sql string) error {
	args := append([]string{"--single", "-D", en.cfg.DataDir}, agentSettings(en.major).SingleUserArgs()...)
	args = append(args, startLimits(en).args()...)
	// Keep all WAL: a following pg_rewind needs a checkpoint before the fork.
	for _, kv := range []string{keepSetting + "=" + keepAll, "log_min_messages=warning", "log_destination=stderr", "logging_collector=off", "fsync=on",
		"data_directory=" + en.cfg.DataDir, "hba_file=" + filepath.Join(en.cfg.DataDir, "pg_hba.conf"), "ident_file=" + filepath.Join(en.cfg.DataDir, "pg_ident.conf")} {
		args = append(args, "-c", kv)
	}
	c := en.command(ctx, "postgres", append(args, database)...)
	c.Stdin = strings.NewReader(sql)
	var complaint bytes.Buffer
	c.Stderr = &complaint
	err := run(c)
	for line := range strings.Lines(complaint.String()) {
		if strings.Contains(line, "ERROR:") || strings.Contains(line, "FATAL:") {
			return errors.New(strings.TrimSpace(line))
		}
	}
	if err != nil {
		return fmt.Errorf("postgres --single: %w: %s", err, lastLines(complaint.String(), 3))
	}
	return nil
}
