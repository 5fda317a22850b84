package pgenv

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"reflect"
	"runtime"
	"strconv"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/holdfast-db/holdfast/internal/sys/fileops"
)

func TestAsRestoresItsThread(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("needs root: only root switches users")
	}
	private := filepath.Join(t.TempDir(), "private")
	if err := os.WriteFile(private, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	root, err := threadUser()
	if err != nil {
		t.Fatal(err)
	}
	u := User{Name: "nobody", UID: 65534, GID: 65534, Groups: []uint32{65533}, Switches: true}
	threads := map[int]bool{}
	for range 200 {
		err := u.As(func() error {
			threads[unix.Gettid()] = true
			_, err := os.ReadFile(private)
			return err
		})
		if !errors.Is(err, fs.ErrPermission) {
			t.Fatalf("reading root's file as another user: %v", err)
		}
		runtime.LockOSThread()
		now, _ := threadUser()
		_, err = os.ReadFile(private)
		runtime.UnlockOSThread()
		if err != nil || !reflect.DeepEqual(now, root) {
			t.Fatalf("afterwards the thread is %+v, want %+v; reading root's file: %v", now, root, err)
		}
	}
	for id := range threads {
		if !fileops.Exists("/proc/self/task/" + strconv.Itoa(id)) {
			t.Fatalf("thread %d has ended", id)
		}
	}
}

func TestLastLines(t *testing.T) {
	s := "one\n2026-12-17 10:22:31.862 GMT [1803] LOG:  invalid value for parameter \"work_mem\": \"2GG\"\n2026-12-17 10:22:31.862 GMT [1803] HINT:  Valid units are kB.\n"
	if got := LastLines(s, 2); got != `LOG:  invalid value for parameter "work_mem": "2GG"; HINT:  Valid units are kB.` {
		t.Error(got)
	}
}
