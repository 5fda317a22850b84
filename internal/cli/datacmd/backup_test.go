package datacmd

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
)

func TestCopyDestination(t *testing.T) {
	dir := t.TempDir()
	global := filepath.Join(dir, "data", "global")
	if err := errors.Join(os.MkdirAll(global, 0o700), os.WriteFile(filepath.Join(global, "pg_control"), nil, 0o600), os.Symlink("data", dir+"/link")); err != nil {
		t.Fatal(err)
	}
	for dst, ok := range map[string]bool{
		"s3://backups/shop":              false,
		"s3://backups/shop/copy":         false,
		"s3://backups/shop2":             true,
		"file://" + dir + "/copy":        true,
		"file://" + dir + "/data":        false,
		"file://" + dir + "/data/a/copy": false,
		"file://" + dir + "/link/copy":   false,
	} {
		if err := checkCopyDestination(dst, "s3://backups/shop"); (err == nil) != ok {
			t.Errorf("%s: %v", dst, err)
		}
	}
	if err := errors.Join(os.Mkdir(dir+"/archive", 0o700), os.Symlink("archive", dir+"/alias")); err != nil {
		t.Fatal(err)
	}
	if checkCopyDestination("file://"+dir+"/alias/shop", "file://"+dir+"/archive/shop") == nil {
		t.Error("a link to the source was accepted")
	}
}
