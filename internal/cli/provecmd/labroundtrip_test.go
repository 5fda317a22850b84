package provecmd

import (
	"bufio"
	"encoding/json"
	"io"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/testutil/clitest"
	"github.com/holdfast-db/holdfast/internal/testutil/pgtest"
)

func TestLabRoundTrip(t *testing.T) {
	s := pgtest.Start(t, "fsync=off")
	stdin, closeStdin := io.Pipe()
	stdout, echoOut := io.Pipe()
	ended := make(chan int, 1)
	go func() {
		ended <- clitest.Run(t.Context(), Commands, command.Env{Args: []string{"lab-roundtrip", "--echo", "127.0.0.1:0"}, Stdin: stdin, Stdout: echoOut, Stderr: io.Discard, Getenv: os.Getenv})
	}()
	line, err := bufio.NewReader(stdout).ReadString('\n')
	if err != nil {
		t.Fatal(err)
	}
	var peer struct{ Echo string }
	if err := json.Unmarshal([]byte(line), &peer); err != nil {
		t.Fatal(err)
	}
	addr, _, _ := strings.Cut(peer.Echo, "/")
	if code, out, _ := clitest.Capture(t.Context(), Commands, `{"echo":"`+addr+`"}`, "lab-roundtrip"); code != command.ExitInfra {
		t.Errorf("without the token: exit %d, %s", code, out)
	}
	cfg, _ := json.Marshal(roundTripConfig{Echo: peer.Echo, DSN: s.DSN(), ForMs: 100})
	code, out, errs := clitest.Capture(t.Context(), Commands, string(cfg), "lab-roundtrip")
	var res roundTripOutput
	if err := json.Unmarshal([]byte(out), &res); err != nil || code != command.ExitOK {
		t.Fatalf("exit %d, %v, %q, %q", code, err, out, errs)
	}
	if res.TCP == nil || res.TCP.P50Ms <= 0 || res.Select1 == nil || res.Select1.P50Ms <= res.TCP.P50Ms/10 {
		t.Errorf("%s", out)
	}
	_ = closeStdin.Close()
	select {
	case code := <-ended:
		if code != command.ExitOK {
			t.Errorf("the echo peer ended with %d", code)
		}
	case <-time.After(time.Minute):
		t.Fatal("the echo peer goes on after its stdin closed")
	}
	for _, c := range []struct {
		stdin string
		code  int
		say   string
	}{
		{"", command.ExitUsage, "config from stdin"},
		{"{}", command.ExitUsage, "nothing to measure"},
		{`{"echoo":"x"}`, command.ExitUsage, "echoo"},
		{`{"dsn":"host=/none port=99999999 password=sekret"}`, command.ExitUsage, "read the dsn"},
		{`{"echo":"` + peer.Echo + `"}`, command.ExitInfra, "connect to the echo peer"},
		{`{"dsn":"host=/none user=x password=sekret"}`, command.ExitInfra, "connect to Postgres"},
	} {
		code, out, errs := clitest.Capture(t.Context(), Commands, c.stdin, "lab-roundtrip")
		if code != c.code || !strings.Contains(errs, c.say) || strings.Contains(out+errs, "sekret") {
			t.Errorf("%s: exit %d, %q, %q", c.stdin, code, out, errs)
		}
	}
}
