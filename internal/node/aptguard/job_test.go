package aptguard

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/holdfast-db/holdfast/packaging"
)

func TestJobTakesOnlyAVersion(t *testing.T) {
	for _, version := range []string{"17.6-0+deb13u1", "17.6-1.pgdg24.04+1", "17.6-0ubuntu0.25.04.1", "17~rc1-1"} {
		if args, err := jobCommand(version); err != nil || !slices.Equal(args[len(args)-2:], []string{"17", version}) {
			t.Errorf("%s: %v", version, err)
		}
	}
	for _, bad := range []string{"", "17", "17.6-", "17.6+", "-o", "17.6 vim", "17.6\n", "17.6/sid", "17.*", "vim=17.6", "9.6-1"} {
		if _, err := jobCommand(bad); err == nil {
			t.Errorf("%q was accepted", bad)
		}
	}
	p := NewPackages("/", "/usr/lib/postgresql/17/bin")
	if p.CheckVersion("17.6-1") != nil || p.CheckVersion("18.1-1") == nil {
		t.Error("want only the server's major version")
	}
	if got := unitOf("17~rc1-1+b1"); got != `holdfast-patch@17\x7erc1\x2d1\x2bb1.service` {
		t.Errorf("the unit is %s", got)
	}
}

func TestSummaryNamesTheFaultWithoutCredentials(t *testing.T) {
	for output, want := range map[string]string{
		"": "exit status 1",
		"Reading\nW: Failed to fetch https://me:secret@example.org/InRelease  404\nW: Some index files failed\n":      "W: Failed to fetch https://example.org/InRelease  404",
		"dpkg: error processing\n post-installation script subprocess returned error exit status 1\nE: Sub-process\n": "post-installation script subprocess returned error exit status 1",
	} {
		if got := summarize(output, errors.New("exit status 1")); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestMaskedUnitIsMissing(t *testing.T) {
	root := t.TempDir()
	packaged, own := filepath.Join(root, "usr/lib/systemd/system"), filepath.Join(root, "etc/systemd/system")
	err := errors.Join(os.MkdirAll(packaged, 0o755), os.MkdirAll(own, 0o755))
	if err != nil || HasUnit(root) {
		t.Fatalf("want no unit: %v", err)
	}
	err = os.WriteFile(filepath.Join(packaged, packaging.PatchUnitName), []byte(packaging.PatchUnit), 0o644)
	if err != nil || !HasUnit(root) {
		t.Fatalf("want the package's unit: %v", err)
	}
	err = os.Symlink(os.DevNull, filepath.Join(own, packaging.PatchUnitName))
	if err != nil || HasUnit(root) {
		t.Fatalf("want a masked unit: %v", err)
	}
}
