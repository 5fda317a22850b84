package maintenance

import (
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"runtime"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/holdfast-db/holdfast/internal/node/api"
)

func TestConfigInForce(t *testing.T) {
	run := t.TempDir()
	file := filepath.Join(run, "node.yaml")
	l, err := net.ListenUnix("unix", &net.UnixAddr{Net: "unix", Name: api.AdminSocket(run)})
	if err != nil {
		t.Fatal(err)
	}
	server := http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprintf(w, `{cluster: x, node: a, state: /s, identity: /i, run: %q, postgres: {data: /d},
  members: [{name: a, address: "127.0.0.1:1", postgres: "127.0.0.1:2"}]}`, run)
	})}
	go func() { _ = server.Serve(l) }()
	defer func() { _ = server.Close() }()
	for _, c := range []struct {
		text  string
		found bool
	}{
		{"# run: %s\n", false}, {"hooks:\n  run: %s\n", false}, {"run: %s/other\n", false},
		{"typo: [\nrun: %s # in memory\n", true}, {"\ufeff'run' : %q\r\n\ttypo\r\n", true},
	} {
		if err := os.WriteFile(file, fmt.Appendf(nil, c.text, run), 0o600); err != nil {
			t.Fatal(err)
		}
		if got := ConfigInForce(t.Context(), file); (got != nil) != c.found {
			t.Errorf("%q: got %+v", c.text, got)
		}
	}
	if os.Geteuid() == 0 {
		listenAsNobody(l)
		if ConfigInForce(t.Context(), file) != nil {
			t.Error("root took a configuration from another user's socket")
		}
	}
}

// listenAsNobody changes the credentials that a socket's clients see.
func listenAsNobody(l *net.UnixListener) {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	become := func(uid uintptr) { _, _, _ = unix.RawSyscall(unix.SYS_SETRESUID, 0, uid, 0) } // this thread only
	become(65534)
	defer become(0)
	raw, _ := l.SyscallConn()
	_ = raw.Control(func(fd uintptr) { _ = unix.Listen(int(fd), 1) })
}
