package released

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"syscall"
	"testing"
)

// Rolling returns the releases that upgrade to today's version node by node, oldest first.
func Rolling() []Release { return slices.Clone(all[slices.Index(all, V1_1):]) }

// EachRolling is Each for those releases.
func EachRolling(t *testing.T, f func(*testing.T, Release)) {
	t.Helper()
	for _, r := range Rolling() {
		t.Run(string(r), func(t *testing.T) { f(t, r) })
	}
}

// cacheDir keeps the builds for later runs, beside the servers of scripts/majors.
const cacheDir = "/var/cache/holdfast-tests/released"

const buildScript = `
	repository=$(git rev-parse --show-toplevel)
	mkdir -p "$1"
	chmod 755 "$1" "$1/.."
	git -C "$repository" archive "$2" | tar -x -C "$1"
	cat "$repository/go.sum" >> "$1/go.sum"
	cd "$1"
	go mod edit -dropreplace github.com/hashicorp/go-metrics \
		-require github.com/hashicorp/raft@v1.7.2 -require github.com/hashicorp/go-metrics@v0.5.4
	version=$2
	[ ! -f packaging/VERSION ] || version=$(cat packaging/VERSION)+$2
	CGO_ENABLED=0 go build -mod=mod -ldflags "-X main.version=$version" ./cmd/holdfast`

// Build builds the release from git history, with today's Raft version, and returns the program.
// It reuses an earlier build in parent, which it makes readable for every user. Root's builds are in cacheDir instead.
func (r Release) Build(t testing.TB, parent string) string {
	t.Helper()
	if os.Geteuid() == 0 {
		parent = cacheDir
	}
	if err := os.MkdirAll(parent, 0o755); err != nil {
		t.Fatal(err)
	}
	lock, err := os.Open(parent)
	if err != nil {
		t.Fatal(err)
	}
	defer lock.Close() //nolint:errcheck // it only holds the lock
	if err := syscall.Flock(int(lock.Fd()), syscall.LOCK_EX); err != nil {
		t.Fatal(err)
	}
	dir := filepath.Join(parent, string(r))
	program := filepath.Join(dir, "holdfast")
	if _, err := os.Stat(program); err == nil {
		return program
	}
	if out, err := exec.CommandContext(t.Context(), "bash", "-euo", "pipefail", "-c", buildScript, "bash", dir, string(r)).CombinedOutput(); err != nil {
		t.Fatalf("build release %s: %v\n%s", r, err, out)
	}
	return program
}
