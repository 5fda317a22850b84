package history

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
)

const sourcePort = "5544"

// import copies a database from a server on the client host, which is written to during the copy.
var _ = register(operation{name: "import", kind: planned, claims: postgresVersion, needsCommits: true, run: func(a *act) func() {
	name := a.unique("shop")
	source, stop := a.startSource(name)
	defer stop()
	a.try(func() error {
		if s, err := a.importStatus(); err != nil || s.Database == name {
			return err
		}
		_, err := a.command("import", "start", "postgres://"+dbaRole+"@"+source.address+"/"+name)
		return err
	})
	_, err := a.query(source, "INSERT INTO orders SELECT generate_series(10001, 20000)")
	must(err)
	a.awaitImport("to be ready", func(s importStatus) bool { return s.Ready })
	a.try(func() error {
		if s, err := a.importStatus(); err != nil || s.Phase == "done" {
			return err
		}
		_, err := a.command("import", "cutover", "--yes", "--timeout", "1m")
		return err
	})
	a.awaitImport("to end", func(s importStatus) bool { return s.Phase == "done" })
	a.facts.record(name, fact{database: name, query: "SELECT count(*) = 20000 FROM public.orders"})
	return nil
}})

type importStatus struct {
	Phase, Database string
	Ready           bool
}

func (a *act) importStatus() (s importStatus, err error) {
	out, err := a.command("import", "status", "--json")
	if json.Unmarshal([]byte(out), &s) == nil {
		return s, nil
	}
	return s, cmp.Or(err, fmt.Errorf("`import status` printed %q", out))
}

func (a *act) awaitImport(what string, ok func(importStatus) bool) {
	a.await(recovery, "the import "+what, func() error {
		s, err := a.importStatus()
		if err == nil && !ok(s) {
			out, _ := a.command("import", "status")
			err = errors.New(out)
		}
		return err
	})
}

// startSource starts a plain server whose database has the table orders.
func (a *act) startSource(database string) (source login, stop func()) {
	_, err := a.shell(a.client, `echo "$PGPASSWORD" | "$1/initdb" -N -U dba --pwfile /dev/stdin -A scram-sha-256 -E UTF8 --locale C /tmp/source
		echo 'host all all all scram-sha-256' >> /tmp/source/pg_hba.conf
		"$1/pg_ctl" start -D /tmp/source -l /tmp/source/log -o "-p $2 -h '*' -c wal_level=logical -c fsync=off"`, a.installed().pgBin, sourcePort)
	must(err)
	source = login{a.address(sourcePort), dbaRole, "postgres"}
	_, err = a.query(source, "CREATE DATABASE "+database)
	must(err)
	source.database = database
	_, err = a.query(source, "CREATE TABLE orders (id int PRIMARY KEY); INSERT INTO orders SELECT generate_series(1, 10000)")
	must(err)
	bin := a.installed().pgBin
	return source, func() {
		_, _ = a.shell(a.client, `"$1/pg_ctl" stop -D /tmp/source -m immediate; rm -r /tmp/source`, bin) // oracle 6 finds a server that stays
	}
}
