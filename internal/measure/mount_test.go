package measure

import (
	"strings"
	"testing"

	"github.com/moby/sys/mountinfo"
)

func TestMountOf(t *testing.T) {
	mounts, err := mountinfo.GetMountsFromReader(strings.NewReader(`1 0 98:0 / / rw - ext4 /dev/root rw
2 1 98:0 /a /mnt\040two ro - ext4 /dev/root ro
3 2 98:0 /b /mnt\040two rw,noatime master:1 - ext3 /dev/a\011b rw,errors=continue
4 1 0:7 / /other rw - tmpfs none rw
`), nil)
	if err != nil {
		t.Fatal(err)
	}
	root := mount{"/", "ext4", "/dev/root", "rw"}
	for path, want := range map[string]mount{
		"/mnt two/pg": {"/mnt two", "ext3", "/dev/a\tb", "rw,noatime,errors=continue"}, "/mnt twofold": root, "/other": root,
	} {
		if got, ok := mountOf(mounts, 98, 0, path); !ok || got != want {
			t.Errorf("%s: %+v, want %+v", path, got, want)
		}
	}
	if got, ok := mountOf(mounts, 1, 1, "/"); ok {
		t.Errorf("unknown device: %+v", got)
	}
}
