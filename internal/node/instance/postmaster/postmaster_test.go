package postmaster

import (
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/node/instance/pgname"
	"github.com/holdfast-db/holdfast/internal/node/instance/proc"
)

func FuzzFatalIn(f *testing.F) {
	for log, want := range map[string]string{
		"[1] LOG:  bad value\n[1] FATAL:  file contains errors\n":                                                         "FATAL:  file contains errors; bad value",
		"FATAL:  cause\nFATAL:  the database system is starting up\nHINT:  x":                                             "FATAL:  cause",
		"[2] FATAL:  cause\n[2] HINT:  fix\n[3] FATAL:  other\n[1] LOG:  startup process (PID 2) exited with exit code 1": "FATAL:  cause; fix",
	} {
		if got := FatalIn(log, "1"); got != want {
			f.Errorf("got %q, want %q", got, want)
		}
		f.Add(log)
	}
	f.Fuzz(func(t *testing.T, log string) {
		if got := FatalIn(log, "1"); strings.Contains(got, "\n") {
			t.Errorf("several lines: %q", got)
		}
	})
}

func TestReceives(t *testing.T) {
	for title, want := range map[string]receiverState{
		"postgres: walreceiver ":                                  Receiver,
		"postgres: walreceiver streaming 0/3000148":               Receiver,
		"postgres: trial: walreceiver streaming 0/3000148":        Receiver,
		"postgres: a: b: walreceiver streaming 0/3000148":         Receiver,
		"postgres: prod: walsender rep 127.0.0.1(1) streaming":    NotReceiver,
		"postgres: startup recovering 000000010000000000000003":   NotReceiver,
		"postgres: walsender holdfast_replication 127.0.0.1(1) s": NotReceiver,
		"postgres: app app 127.0.0.1(4711) idle":                  NotReceiver,
		"/usr/lib/postgresql/15/bin/postgres -D /data":            Untitled,
		"": NotReceiver,
	} {
		if got := ClassifyReceiver(title); got != want {
			t.Errorf("%q is %d, want %d", title, got, want)
		}
	}
}

func TestProcessTitles(t *testing.T) {
	for title, want := range map[string]string{
		"postgres: app shop 10.0.0.1(4711) idle":                                "app",
		"postgres: app shop [local] idle in transaction":                        "app",
		"postgres: app shop fe80::1(4711) SELECT":                               "app",
		"postgres: main: app shop [local] idle":                                 "app",
		"postgres: startup shop [local] idle":                                   "startup",
		"postgres: walsender holdfast_replication 10.0.0.2(9) streaming 0/3000": pgname.RoleReplication,
		"postgres: walsender app shop 10.0.0.2(9) START_REPLICATION":            "app",
		"postgres: holdfast postgres [local] idle":                              pgname.RoleAgent,
		"postgres: checkpointer ":                                               "",
		"postgres: main: walwriter ":                                            "",
		"postgres: startup recovering 000000010000000000000001":                 "",
		"postgres: autovacuum launcher ":                                        "",
		"postgres: walreceiver streaming 0/3000148":                             "",
		"/usr/lib/postgresql/15/bin/postgres -D /data -c port=5432":             "",
	} {
		p := proc.Process{Title: title}
		if user, _ := p.ClientUser(); user != want {
			t.Errorf("%q serves %q, want %q", title, user, want)
		}
		if want := want == "app" || want == "startup"; IsClient(p) != want {
			t.Errorf("%q: client %v", title, IsClient(p))
		}
	}
}
