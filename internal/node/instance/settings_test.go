package instance

import (
	"slices"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/instance/proc"
)

func TestCheckSettings(t *testing.T) {
	good := map[string]string{"shared_buffers": "1GB", "work_mem": "64MB", "wal_level": "logical", "max_connections": "200", "max_wal_senders": "20",
		"archive_command": "true", "archive_mode": "on", "data_sync_retry": "off", "auto_explain.log_min_duration": "1s"}
	if p := CheckSettings(good, false); len(p) > 0 {
		t.Errorf("refused: %v", p)
	}
	for name, value := range map[string]string{"fsync": "off", "full_page_writes": "off", "synchronous_commit": "off", "synchronous_standby_names": "*",
		"archive_mode": "always", "restore_command": "cp", "port": "1", "listen_addresses": "*", "hba_file": "x", "ssl": "off",
		"ssl_key_file": "x", "primary_conninfo": "x", "restart_after_crash": "on", "data_directory": "/", "wal_level": "minimal", "max_connections": "20",
		"max_wal_senders": "2", "max_replication_slots": "many", "data_sync_retry": "on", "zero_damaged_pages": "on", "FSYNC": "off", "a b": "1",
		"work_mem": "1\nfsync = off", "max_standby_streaming_delay": "-1", "recovery_min_apply_delay": "1h", "promote_trigger_file": "/tmp/x", "superuser_reserved_connections": "0"} {
		p := CheckSettings(map[string]string{name: value}, false)
		if len(p) != 1 || p[0].Why == "" || p[0].Fix == "" {
			t.Errorf("%s = %q: %v", name, value, p)
		}
	}
	if p := CheckSettings(map[string]string{"max_standby_streaming_delay": "-1", "recovery_min_apply_delay": "1h"}, true); len(p) > 0 {
		t.Errorf("a reader may not: %v", p)
	}
	if p := CheckSettings(map[string]string{"max_standby_streaming_delay": "-1", "fsync": "off"}, true); len(p) != 1 {
		t.Errorf("a reader: %v", p)
	}
	// Whatever we manage is refused, with a reason.
	var ours []string
	for _, m := range durableSettings("", 0, false) {
		ours = append(ours, m.name)
	}
	for name := range commandLineSettings {
		ours = append(ours, name)
	}
	for _, name := range ours {
		if _, ok := managedProblem(name); !ok {
			t.Errorf("%s is managed and would be accepted", name)
		}
	}
}

var goodRules = []string{"", "# a comment", "host app app 10.0.0.0/8 scram-sha-256", "local all all peer", `hostssl "replication" app all scram-sha-256`,
	"host all all 10.0.0.0 255.0.0.0 scram-sha-256 # theirs", `host "my db" "app one",app samenet md5`, "hostssl all all ::/0 md5", "host app, other app .example.com scram-sha-256",
	"hostnossl all all fd00:: ffff:: reject", "host all all 127.0.0.1/32 trust", "host all all ::1/128 trust", "host all all samehost trust", "local all all trust",
	"host all all app-1.example.com scram-sha-256", "local all +group peer"}

// badRules the server itself does not take.
var badRules = []string{"nonsense a b c", "host all", "hostx all all all scram-sha-256", "host all all 10.0.0.0/33 scram-sha-256",
	"host all all 10.0.0.0 scram-sha-256", "host all all 10.0.0.0 255.0.0.300 scram-sha-256", "host all all 10.0.0.300 255.0.0.0 scram-sha-256", "host all all fd00:: 255.0.0.0 scram-sha-256",
	"host all all ::/129 scram-sha-256", "host all all al/l scram-sha-256", "host all all 10.0.0.0/8 scram-sha-265", "host all all 10.0.0.0/8", "host all all 10.0.0.0/8 scram-sha-256 map",
	"host all all 10.0.0.0/8 scram-sha-256 map=x", "host all all 10.0.0.0/8 peer", "host all all 10.0.0.0/8 cert", "local all all peer nonsense=1", `host "all all all scram-sha-256`,
	"host all all all scram-sha-256 clientcert=verify-ca", "host all all 10.0.0.0 255.0.255.0 scram-sha-256x"}

// refusedRules are good for the server, and not for us.
var refusedRules = []string{"host all all 10.0.0/8 scram-sha-256", "host all all all trust", "host all all 10.0.0.0/8 trust", "host all all samenet trust", "hostssl all postgres 0.0.0.0/0 trust", "host all all 127.0.0.0/1 trust", "host all app app.example.com trust",
	`host replication"" all all scram-sha-256`, "local all app,@file peer", "include other.conf", "host all all all scram-sha-256\nhost all all all scram-sha-256",
	"hostssl all all ::/0 cert map=x", "hostssl all all all cert", "local all all peer map=x", "hostssl all all 0.0.0.0/0 scram-sha-256 clientcert=verify-full",
	"host replication all all scram-sha-256", "host app,replication all all scram-sha-256"}

func TestCheckHBA(t *testing.T) {
	if p := CheckHBA(goodRules); len(p) > 0 {
		t.Errorf("refused: %v", p)
	}
	for _, rule := range slices.Concat(badRules, refusedRules) {
		if p := CheckHBA([]string{rule}); len(p) != 1 || p[0].Why == "" || p[0].Fix == "" {
			t.Errorf("%q: %v", rule, p)
		}
	}
}

func TestCheckVersion(t *testing.T) {
	for _, v := range [][2]int{{13, 21}, {14, 18}, {15, 13}, {15, 18}, {16, 9}, {17, 5}, {18, 0}} {
		if err := CheckVersion(v[0], v[1]); err != nil {
			t.Error(err)
		}
	}
	for _, v := range [][2]int{{12, 22}, {13, 20}, {14, 17}, {15, 12}, {16, 8}, {17, 4}, {19, 0}} {
		if err := CheckVersion(v[0], v[1]); err == nil || !strings.Contains(err.Error(), "PostgreSQL") {
			t.Errorf("%v: %v", v, err)
		}
	}
}

func TestConf(t *testing.T) {
	for _, c := range [][2]string{
		{"", includeLine + "\n"},
		{"work_mem = '1MB'\n", "work_mem = '1MB'\n" + includeLine + "\n"},
		{"a = 1\n" + includeLine + "\nfsync = off\n\n", "a = 1\nfsync = off\n" + includeLine + "\n"},
		{"a = 1 # no newline", "a = 1 # no newline\n" + includeLine + "\n"},
	} {
		if got := withIncludeLast(c[0]); got != c[1] {
			t.Errorf("%q became %q, want %q", c[0], got, c[1])
		}
		if got := withIncludeLast(c[1]); got != c[1] {
			t.Errorf("%q became %q the second time", c[1], got)
		}
	}
	text, gone := withoutSettings("# kept\nwork_mem = '1MB'\nSynchronous_Standby_Names = ''\nfsync='off'\nmax_wal_senders = '2'\nmax_replication_slots = '40'\nwal_level = 'minimal'\n", assemble(Config{}, osUser{}).config.conflicts)
	if text != "# kept\nwork_mem = '1MB'\nmax_replication_slots = '40'\n" || !slices.Equal(gone, []string{ssnSetting, "fsync", "max_wal_senders", "wal_level"}) {
		t.Errorf("scrubbed to %q, without %v", text, gone)
	}
	p := permit{HasSSN: true, SSN: `ANY 1 ("a_b_1")`, PrimaryConninfo: `host=10.0.0.1 passfile='/x y' a=\\`, PrimarySlot: "b_1", RestoreCommand: `/bin/x "%f" '%p'`}
	if got := parsePermit(p.text()); got != p {
		t.Errorf("the permit %+v was read as %+v", p, got)
	}
	if got := parsePermit("nonsense\n= \nprimary_conninfo = x\n"); got != (permit{}) {
		t.Errorf("nonsense permits %+v", got)
	}
}

func TestProcessTitles(t *testing.T) {
	for title, want := range map[string]string{
		"postgres: app shop 10.0.0.1(4711) idle":                                "app",
		"postgres: app shop [local] idle in transaction":                        "app",
		"postgres: app shop fe80::1(4711) SELECT":                               "app",
		"postgres: main: app shop [local] idle":                                 "app",
		"postgres: startup shop [local] idle":                                   "startup",
		"postgres: walsender holdfast_replication 10.0.0.2(9) streaming 0/3000": roleReplication,
		"postgres: walsender app shop 10.0.0.2(9) START_REPLICATION":            "app",
		"postgres: holdfast postgres [local] idle":                              roleAgent,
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
		if want := want == "app" || want == "startup"; isClient(p) != want {
			t.Errorf("%q: client %v", title, isClient(p))
		}
	}
}

func TestRecordEnd(t *testing.T) {
	const seg = 16 << 20
	for _, c := range []struct {
		at   uint64
		size int
		want uint64
	}{
		{0x1000028, 114, 0x10000A0},
		{0x1001F88, 114, 0x1002000},
		{0x1001F90, 114, 0x1002018 + 8},
		{0x1FFFFF0, 114, 0x2000028 + 104},
		{0x1000028, 8192 * 2, 0x1000028 + 8192*2 + 2*shortHead},
	} {
		if got := recordEnd(cluster.LSN(c.at), c.size, seg); got != cluster.LSN(c.want) {
			t.Errorf("a record of %d bytes at %X ends at %X, want %X", c.size, c.at, got, c.want)
		}
	}
	if n, err := recordSize("rmgr: XLOG        len (rec/tot):    114/   114, tx:          0, lsn: 0/01000028, prev 0/0, desc: CHECKPOINT_SHUTDOWN redo"); err != nil || n != 114 {
		t.Errorf("%d, %v", n, err)
	}
	for _, bad := range []string{"", "rmgr: XLOG len (rec/tot): 114/ 114, desc: CHECKPOINT_ONLINE", "len (rec/tot): x/y, CHECKPOINT_SHUTDOWN"} {
		if _, err := recordSize(bad); err == nil {
			t.Errorf("%q is taken for a shutdown checkpoint", bad)
		}
	}
}

func TestSenderProof(t *testing.T) {
	p := newSenderBarrier()
	if !p.update(nil) {
		t.Error("without senders, all are proved")
	}
	p = newSenderBarrier()
	row := func(pid int32, priority int32, wait string, sent int64) senderRow {
		return senderRow{pid, priority, wait, sent}
	}
	if p.update([]senderRow{row(1, 1, "", 10), row(2, 0, "", 10), row(3, 1, "WalSenderMain", 10)}) {
		t.Error("a busy sender of SSN is taken for proved")
	}
	if p.update([]senderRow{row(1, 1, "", 20), row(4, 1, "", 1)}) {
		t.Error("one move may be of the round that began before the signal")
	}
	if !p.update([]senderRow{row(1, 1, "", 30), row(4, 1, "", 1)}) {
		t.Error("two moves are a whole round, and a new sender read the new settings")
	}
	p = newSenderBarrier()
	p.update([]senderRow{row(1, 1, "", 10)})
	if !p.update(nil) {
		t.Error("a sender that is gone releases nobody")
	}
}

func TestForcedValuesAreAccepted(t *testing.T) {
	settings := map[string]string{"fsync": "on", "synchronous_commit": "TRUE", "ssl": "1", "restart_after_crash": "No",
		"password_encryption": "SCRAM-SHA-256", "wal_sender_timeout": "5s", "wal_level": "Logical"}
	if p := CheckSettings(settings, false); len(p) > 0 {
		t.Errorf("refused: %v", p)
	}
	conf := assemble(Config{DataDir: t.TempDir(), Own: Own{Settings: settings}}, osUser{}).config.durableText(ssnBlockAll)
	if settingIn(conf, "wal_level") != "logical" || settingIn(conf, "ssl") != "" {
		t.Errorf("holdfast.conf:\n%s", conf)
	}
	overridden := map[string]string{ssnSetting: "", "listen_addresses": "", "max_slot_wal_keep_size": "0MB", "fsync": "o"}
	if p := CheckSettings(overridden, false); len(p) != len(overridden) {
		t.Errorf("refused only %v", p)
	}
}
