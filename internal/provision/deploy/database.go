package deploy

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/holdfast-db/holdfast/internal/infra/remote"
	"github.com/holdfast-db/holdfast/internal/postgres"
	"github.com/holdfast-db/holdfast/internal/sys/atomicfile"
)

// sql runs statements as the superuser and returns the rows, one a line.
func (n *node) sql(ctx context.Context, format string, args ...any) (string, error) {
	psql := cmp.Or(n.bin(), remote.PostgresBinDir(n.major())) + "/psql"
	var out strings.Builder
	err := n.ssh.Exec(ctx, remote.Cmd{
		Args:  []string{psql, "-XAtqw", "-v", "ON_ERROR_STOP=1", "-h", n.config.Run, "-p", strconv.Itoa(portOf(n.Postgres)), "-U", "holdfast", "-d", "postgres"},
		Stdin: strings.NewReader(fmt.Sprintf(format, args...)), Stdout: &out,
	})
	return strings.TrimSpace(out.String()), err
}

// login is a database, and the role that a connection string names for it.
type login struct {
	Database, Role string
	SCRAM          bool // the role's password and every client rule allow channel binding
}

// loginSQL prefers the database of that name, and a role of the database's name to its owner.
// The rules with the method cert are those of replication.
const loginSQL = `SELECT json_build_object('database', datname, 'role', rolname, 'scram', rolpassword LIKE 'SCRAM-%%' AND NOT EXISTS (
		SELECT FROM pg_hba_file_rules WHERE type <> 'local' AND auth_method NOT IN ('scram-sha-256', 'md5', 'reject', 'cert')))
	FROM pg_database d JOIN pg_authid r ON r.oid = datdba OR rolname = datname AND rolcanlogin
	WHERE NOT datistemplate AND datname <> 'postgres' ORDER BY datname <> '%s', d.oid, rolname <> datname LIMIT 1`

// findLogin returns the zero value if the cluster has no database. create says that d.Database is due.
func (d *Deployment) findLogin(ctx context.Context, n *node) (l login, create bool, err error) {
	text, err := n.sql(ctx, loginSQL, d.Database)
	if err == nil && text != "" {
		err = json.Unmarshal([]byte(text), &l)
	}
	return l, l.Database == "" || d.DatabaseGiven && l.Database != d.Database, err
}

// planDatabase returns the step that creates the database of --database in a running cluster.
func (d *Deployment) planDatabase(ctx context.Context) []string {
	i := slices.IndexFunc(d.nodes, func(n *node) bool { return !n.Witness && n.found.active })
	if i < 0 || !d.DatabaseGiven {
		return nil
	}
	_, create, err := d.findLogin(ctx, d.nodes[i])
	if err != nil || !create { // Wait asks again
		return nil
	}
	return []string{"create the role and database " + d.Database}
}

// ensureDatabase returns a database that exists, or the zero value if --only leaves no way to name one.
func (d *Deployment) ensureDatabase(ctx context.Context, primary string) (l login, err error) {
	i := slices.IndexFunc(d.nodes, func(n *node) bool { return n.Name == primary })
	hasPrimary, create := i >= 0, true
	if !hasPrimary {
		i = slices.IndexFunc(d.nodes, func(n *node) bool { return !n.Witness })
	}
	if i >= 0 {
		if l, create, err = d.findLogin(ctx, d.nodes[i]); err != nil {
			return l, err
		}
	}
	switch {
	case !create || !hasPrimary && !d.DatabaseGiven:
		return l, nil
	case !hasPrimary:
		return l, fmt.Errorf("that needs the primary, %s: run the command again with it among the nodes", primary)
	}
	if err := d.createDatabase(ctx, d.nodes[i]); err != nil {
		return l, err
	}
	l, _, err = d.findLogin(ctx, d.nodes[i])
	return l, err
}

// createDatabase changes no existing role. Load has checked that the name needs no escaping.
func (d *Deployment) createDatabase(ctx context.Context, primary *node) error {
	d.Progress(primary.Name + ": create the role and database " + d.Database)
	role, err := primary.sql(ctx, `SELECT 1 FROM pg_roles WHERE rolname = '%s'`, d.Database)
	if err == nil && role == "" {
		err = d.createRole(ctx, primary)
	}
	if err == nil {
		_, err = primary.sql(ctx, `CREATE DATABASE "%[1]s" OWNER "%[1]s"`, d.Database)
	}
	return err
}

// createRole saves the password first, so that an interruption cannot lose it.
func (d *Deployment) createRole(ctx context.Context, primary *node) error {
	password, err := d.savedPassword(d.Database)
	if errors.Is(err, fs.ErrNotExist) {
		password = rand.Text()
		err = atomicfile.Write(d.passwordFile(d.Database), fmt.Appendf(nil, "*:*:%[1]s:%[1]s:%s\n", d.Database, password), 0o600)
	}
	if err != nil {
		return err
	}
	verifier, err := postgres.SCRAMVerifier(password, "")
	if err == nil {
		_, err = primary.sql(ctx, `CREATE ROLE "%s" LOGIN PASSWORD '%s'`, d.Database, verifier)
	}
	return err
}

func (d *Deployment) passwordFile(role string) string { return filepath.Join(d.Dir, role+".pgpass") }

func (d *Deployment) savedPassword(role string) (string, error) {
	data, err := os.ReadFile(d.passwordFile(role))
	if err != nil {
		return "", err
	}
	if fields := strings.Split(strings.TrimSpace(string(data)), ":"); len(fields) == 5 && fields[4] != "" {
		return fields[4], nil
	}
	return "", fmt.Errorf("%s holds no password; remove it to get a new one", d.passwordFile(role))
}
