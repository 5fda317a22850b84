package operatecmd

import (
	"bytes"
	"context"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/cli/localnode"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/testutil/clitest"
)

// TestWatchGoesOn: --watch outlives an agent that does not answer, and ends well
// when it is interrupted.
func TestWatchGoesOn(t *testing.T) {
	dir, file := clitest.OneNode(t)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	var out bytes.Buffer
	complaints := make(chan string, 100)
	ended := make(chan int, 1)
	go func() {
		ended <- clitest.Run(ctx, Commands, command.Env{Args: []string{"status", "--watch", "--json", "--config", file}, Stdout: &out, Stderr: toChannel(complaints), Getenv: func(string) string { return "" }})
	}()
	if first := <-complaints; !strings.Contains(first, "no agent answers") {
		t.Errorf("the first look, which finds nobody, says %q", first)
	}
	l, err := net.Listen("unix", api.AdminSocket(dir))
	if err != nil {
		t.Fatal(err)
	}
	asked := make(chan bool, 10)
	s := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		_, _ = w.Write([]byte(`{"cluster":"orders"}`))
		asked <- true
	}), ReadHeaderTimeout: time.Second}
	go func() { _ = s.Serve(l) }()
	defer s.Close() //nolint:errcheck // a test's
	for range 2 {
		select {
		case <-asked:
		case code := <-ended:
			t.Fatalf("it ended with %d", code)
		case <-time.After(time.Minute):
			t.Fatal("it does not ask again")
		}
	}
	cancel()
	if code := <-ended; code != 0 || !strings.Contains(out.String(), `"cluster":"orders"`) {
		t.Errorf("exit code %d, out %q", code, out.String())
	}
}

// toChannel passes on what is written.
type toChannel chan string

func (c toChannel) Write(b []byte) (int, error) {
	c <- string(b)
	return len(b), nil
}

// TestFrozenAgent: an agent that takes a request and does not answer is said to,
// and is not waited for without end.
func TestFrozenAgent(t *testing.T) {
	was := localnode.ReadTimeout
	defer func() { localnode.ReadTimeout = was }()
	localnode.ReadTimeout = 100 * time.Millisecond
	dir, file := clitest.OneNode(t)
	l, err := net.Listen("unix", api.AdminSocket(dir)) // nobody accepts: the kernel does
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close() //nolint:errcheck // a test's
	var out, errs bytes.Buffer
	code := clitest.Run(t.Context(), Commands, command.Env{Args: []string{"status", "--config", file}, Stdout: &out, Stderr: &errs, Getenv: func(string) string { return "" }})
	if code != 2 || !strings.Contains(errs.String(), "has not answered within") {
		t.Errorf("exit code %d: %s", code, errs.String())
	}
}
