package postmaster

import (
	"strings"
	"testing"
	"time"
)

func TestCrashText(t *testing.T) {
	const prefix = "2026-05-01 12:00:00.000 UTC [7] "
	for _, c := range []struct {
		log  string
		oom  bool
		want string
	}{
		{"LOG:  server process (PID 12) was terminated by signal 9: Killed\nDETAIL:  Failed process was running: SELECT 'secret'", true,
			"its server process (PID 12) was killed by signal 9 (SIGKILL) when the kernel ran out of memory"},
		{"LOG:  00000: client backend (PID 12) was terminated by signal 9: Killed", false, "its client backend (PID 12) was killed by signal 9 (SIGKILL)"},
		{`LOG:  background worker "parallel worker" (PID 12) was terminated by signal 11: Segmentation fault`, true,
			`its background worker "parallel worker" (PID 12) was killed by signal 11 (SIGSEGV)`},
		{"LOG:  checkpointer process (PID 12) was terminated by signal 6: Aborted\n" + prefix +
			"DETAIL:  Failed process was running: SELECT 'LOG:  secret (PID 1) was terminated by signal 9'\n\tLOG:  secret (PID 1) was terminated by signal 9", false,
			"its checkpointer process (PID 12) was killed by signal 6 (SIGABRT)"},
		{"LOG:  archive command was terminated by signal 9: Killed", true, ""},
		{"LOG:  startup process (PID 12) exited with exit code 1", true, ""},
	} {
		got := ""
		if k, found := findKill(strings.Split(prefix+c.log, "\n")); found {
			got = strings.TrimPrefix(k.describe(c.oom), "Postgres stopped because ")
		}
		if got != c.want {
			t.Errorf("%s\ngives %q, want %q", c.log, got, c.want)
		}
	}
}

func TestOnlyARecentOOMKillCounts(t *testing.T) {
	var w oomWatch
	start := time.Now()
	for _, c := range []struct {
		second int
		count  string
		recent bool
	}{{0, "28", false}, {5, "", false}, {10, "28", false}, {15, "29", true}, {20, "29", true}, {60, "29", false}} {
		if got := w.observe(start.Add(time.Duration(c.second)*time.Second), "pgfault 1\noom_kill "+c.count+"\nnuma_hit 7\n"); got != c.recent {
			t.Errorf("at %d s with %q kills: %t", c.second, c.count, got)
		}
	}
}
