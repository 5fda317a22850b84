package deploy

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/holdfast-db/holdfast/internal/infra/remote"
	"github.com/holdfast-db/holdfast/internal/postgres"
	"github.com/holdfast-db/holdfast/internal/postgres/apps"
	"github.com/holdfast-db/holdfast/internal/sys/atomicfile"
	"github.com/holdfast-db/holdfast/internal/sys/fileops"
)

// apps reaches the node's Postgres through psql, which works with any release of holdfast on the host.
func (n *node) apps() apps.Server {
	return apps.Server{SQL: func(ctx context.Context, database, statements string) (string, error) {
		psql := cmp.Or(n.bin(), remote.PostgresBinDir(n.major())) + "/psql"
		var out strings.Builder
		err := n.ssh.Exec(ctx, remote.Cmd{
			Args: []string{"env", "PGOPTIONS=" + apps.SessionSettings(n.major()).Options(), "PGDATABASE=" + database, "PGCLIENTENCODING=UTF8",
				psql, "-XAtqw", "-v", "ON_ERROR_STOP=1", "-v", "VERBOSITY=terse", "-h", n.config.Run, "-p", strconv.Itoa(portOf(n.Postgres)), "-U", "holdfast"},
			Stdin: strings.NewReader(statements), Stdout: &out,
		})
		return strings.TrimSpace(out.String()), err
	}}
}

func (n *node) runsPostgres() bool { return n.found.ours && n.found.active && n.found.hasData }

// runningMember returns a node on which Postgres should answer, or nil.
func (d *Deployment) runningMember() *node {
	if i := slices.IndexFunc(d.nodes, (*node).runsPostgres); i >= 0 {
		return d.nodes[i]
	}
	return nil
}

// findLogin prefers the database d.Database to the oldest, and a role of the database's name to its owner.
// It returns the zero value if the cluster has no database. create says that d.Database is due.
func (d *Deployment) findLogin(ctx context.Context, n *node) (l apps.Result, create bool, err error) {
	c, err := n.apps().Read(ctx, false)
	if err != nil || len(c.Databases) == 0 {
		return l, true, err
	}
	found, exists := c.Database(d.Database)
	if !exists {
		found = slices.MinFunc(c.Databases, func(a, b apps.Database) int { return cmp.Compare(a.OID, b.OID) })
	}
	if l = c.Access(found.Name, found.Name); l.Login == "" {
		l = c.Access(found.Owner, found.Name)
	}
	l.Login = cmp.Or(l.Login, l.Role)
	return l, d.DatabaseGiven && !exists, nil
}

// planDatabase returns the step that creates the database of --database in a running cluster.
func (d *Deployment) planDatabase(ctx context.Context) []string {
	n := d.runningMember()
	if n == nil || !d.DatabaseGiven {
		return nil
	}
	_, create, err := d.findLogin(ctx, n)
	if err != nil || !create { // Wait asks again
		return nil
	}
	return []string{"create the role and database " + d.Database}
}

// ensureDatabase returns a database that exists, or the zero value if --only leaves no way to name one.
func (d *Deployment) ensureDatabase(ctx context.Context, primary string) (l apps.Result, err error) {
	i := slices.IndexFunc(d.nodes, func(n *node) bool { return n.Name == primary })
	hasPrimary, create := i >= 0, true
	if !hasPrimary {
		i = slices.IndexFunc(d.nodes, func(n *node) bool { return !n.Witness })
	}
	if i >= 0 {
		if err := d.nodes[i].inspect(ctx); err != nil { // it now has a data directory, which tells the version
			return l, err
		}
		if l, create, err = d.findLogin(ctx, d.nodes[i]); err != nil {
			return l, err
		}
	}
	switch {
	case !hasPrimary && create && d.DatabaseGiven:
		return l, fmt.Errorf("that needs the primary, %s: run the command again with it among the nodes", primary)
	case !hasPrimary:
		return l, nil
	case create:
		if err := d.createDatabase(ctx, d.nodes[i]); err != nil {
			return l, err
		}
		if l, _, err = d.findLogin(ctx, d.nodes[i]); err != nil {
			return l, err
		}
	case d.Locale != "":
		d.warn("--locale applies only to a new database, and %s exists", l.Database)
	}
	return l, d.createExtensions(ctx, d.nodes[i], l.Database, create)
}

// createDatabase changes no existing role. It saves a new one's password first, so that an interruption cannot lose it.
func (d *Deployment) createDatabase(ctx context.Context, primary *node) error {
	d.Progress(primary.Name + ": create the role and database " + d.Database)
	server, database := primary.apps(), apps.NewDatabase{Name: d.Database, Locale: d.Locale}
	server.CheckLocale = d.checkLocale
	c, err := server.Read(ctx, false)
	if err != nil {
		return err
	}
	if _, hasRole, _ := c.Role(d.Database); !hasRole {
		if database.Verifier, err = d.savedVerifier(); err != nil {
			return err
		}
	}
	_, err = server.CreateDatabase(ctx, database)
	return err
}

func (d *Deployment) savedVerifier() (string, error) {
	password, err := d.savedPassword(d.Database)
	if errors.Is(err, fs.ErrNotExist) {
		password = rand.Text()
		err = atomicfile.Write(d.passwordFile(d.Database), fmt.Appendf(nil, "*:*:*:%s:%s\n", d.Database, password), 0o600)
	}
	if err != nil {
		return "", err
	}
	return postgres.SCRAMVerifier(password, "")
}

// isSavedPassword reports whether the password in DIR is still that of the login.
func (d *Deployment) isSavedPassword(ctx context.Context, login string) bool {
	password, err := d.savedPassword(login)
	if err != nil {
		return false
	}
	n := d.runningMember()
	if n == nil {
		return true
	}
	stored, err := n.apps().Verifier(ctx, login)
	if err != nil || stored == "" { // a standby may lag
		return true
	}
	verifier, err := postgres.SCRAMVerifier(password, stored)
	return err == nil && verifier == stored
}

func (d *Deployment) passwordFile(role string) string { return filepath.Join(d.Dir, role+".pgpass") }

func (d *Deployment) savedPassword(role string) (string, error) {
	data, err := fileops.ReadLimited(d.passwordFile(role), fileops.SmallFileLimit)
	if err != nil {
		return "", err
	}
	if fields := strings.Split(strings.TrimSpace(string(data)), ":"); len(fields) == 5 && fields[4] != "" {
		return fields[4], nil
	}
	return "", fmt.Errorf("%s holds no password; remove it to get a new one", d.passwordFile(role))
}
