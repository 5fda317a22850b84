package main

import (
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// TestRelease rebuilds dist/ on the base images of scripts/kubernetes/install, and runs the images from their archives.
func TestRelease(t *testing.T) {
	testenv.SkipUnlessLong(t)
	root := checkout(t)
	buildah, helm := root+"/scripts/kubernetes/buildah", root+"/.tools/kubernetes/conda/bin/helm"
	if _, err := os.Stat(root + "/.tools/kubernetes/store"); err != nil {
		t.Skip("needs the base images: make test-kubernetes")
	}
	run(t, root, "make", "release", "ARCH="+runtime.GOARCH, "IMAGE=registry.example.com/holdfast",
		"BUILDAH="+buildah, "HELM="+helm, "POSTGRES_IMAGES=docker.io/library/postgres:15-bookworm")
	if got := run(t, root+"/dist", "sha256sum", "--check", "SHA256SUMS"); len(strings.Split(got, "\n")) != 6 {
		t.Errorf("want a tarball, two packages, a chart and two images, got:\n%s", got)
	}
	only := func(pattern string) string {
		files, _ := filepath.Glob(root + "/dist/" + pattern)
		if len(files) != 1 {
			t.Fatalf("%s matches %v", pattern, files)
		}
		return files[0]
	}
	if got := run(t, root, helm, "template", "db", only("*.tgz"), "--set", "image.tag=1,storage.className=c,archive.url=none"); !strings.Contains(got, `"registry.example.com/holdfast:1"`) {
		t.Errorf("the chart does not name the image:\n%s", got)
	}
	version := run(t, root, "scripts/version")
	for pattern, program := range map[string]string{"*-pg15-bookworm.tar": "postgres --version", "*-proxy.tar": "holdfast proxy --help"} {
		container := run(t, root, buildah, "from", "--quiet", "oci-archive:"+only(pattern))
		got := run(t, root, buildah, "run", "--isolation=chroot", container, "sh", "-c", "holdfast version && "+program)
		run(t, root, buildah, "rm", container)
		if !strings.Contains(got, version) {
			t.Errorf("%s: got %q, want version %s", pattern, got, version)
		}
	}
}
