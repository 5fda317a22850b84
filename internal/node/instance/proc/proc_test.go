package proc

import "testing"

func TestParseStatRejectsBadInput(t *testing.T) {
	for _, bad := range []string{"", "1 (x", "1 (postgres) Z 1 2", "1 (a b) c) S"} {
		if _, _, ok := parseStat(1, bad); ok {
			t.Errorf("%q is read as a process", bad)
		}
	}
}

func TestNewBackendIsNoPostmaster(t *testing.T) {
	const title = "/usr/bin/postgres -D /data"
	all := markForks([]Process{{PID: 300, PPID: 26000, Title: title}, {PID: 26000, PPID: 1, Title: title}})
	if all[0].IsPostmaster() || !all[1].IsPostmaster() {
		t.Errorf("want only the parent as the postmaster: %+v", all)
	}
}

func FuzzParseActivity(f *testing.F) {
	const stat = "7 (a) R b) D 1 7 7 0 -1 4194304 100 0 5 0"
	if got, want := parseActivity(stat), (Activity{Blocked: true, Faults: 105}); got != want {
		f.Errorf("got %+v, want %+v", got, want)
	}
	f.Add(stat)
	f.Fuzz(func(t *testing.T, stat string) {
		if a := parseActivity(stat); a.Runnable && a.Blocked {
			t.Errorf("%q is in two states", stat)
		}
	})
}
