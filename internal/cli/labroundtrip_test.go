package cli

import (
	"bufio"
	"encoding/json"
	"io"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/testutil/pgtest"
)

func TestLabRoundTrip(t *testing.T) {
	s := pgtest.Start(t, "fsync=off")
	stdin, closeStdin := io.Pipe()
	stdout, echoOut := io.Pipe()
	ended := make(chan int, 1)
	go func() {
		ended <- Run(t.Context(), Env{Args: []string{"lab-roundtrip", "--echo", "127.0.0.1:0"}, Stdin: stdin, Stdout: echoOut, Stderr: io.Discard, Getenv: os.Getenv})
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
	if code, out, _ := runMeasure(t.Context(), `{"echo":"`+addr+`"}`, "lab-roundtrip"); code != exitInfra {
		t.Errorf("without the token: exit %d, %s", code, out)
	}
	cfg, _ := json.Marshal(roundTripConfig{Echo: peer.Echo, DSN: s.DSN(), ForMs: 100})
	code, out, errs := runMeasure(t.Context(), string(cfg), "lab-roundtrip")
	var res roundTripOutput
	if err := json.Unmarshal([]byte(out), &res); err != nil || code != exitOK {
		t.Fatalf("exit %d, %v, %q, %q", code, err, out, errs)
	}
	if res.TCP == nil || res.TCP.P50Ms <= 0 || res.Select1 == nil || res.Select1.P50Ms <= res.TCP.P50Ms/10 {
		t.Errorf("%s", out)
	}
	_ = closeStdin.Close()
	select {
	case code := <-ended:
		if code != exitOK {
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
		{"", exitUsage, "config from stdin"},
		{"{}", exitUsage, "nothing to measure"},
		{`{"echoo":"x"}`, exitUsage, "echoo"},
		{`{"dsn":"host=/none port=99999999 password=sekret"}`, exitUsage, "read the dsn"},
		{`{"echo":"` + peer.Echo + `"}`, exitInfra, "connect to the echo peer"},
		{`{"dsn":"host=/none user=x password=sekret"}`, exitInfra, "connect to Postgres"},
	} {
		code, out, errs := runMeasure(t.Context(), c.stdin, "lab-roundtrip")
		if code != c.code || !strings.Contains(errs, c.say) || strings.Contains(out+errs, "sekret") {
			t.Errorf("%s: exit %d, %q, %q", c.stdin, code, out, errs)
		}
	}
}
