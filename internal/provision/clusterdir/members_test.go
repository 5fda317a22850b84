package clusterdir

import (
	"os"
	"path/filepath"
	"testing"
)

func TestFind(t *testing.T) {
	top := t.TempDir()
	for _, file := range []string{"orders/ca.crt", "orders/orders/node.yaml", "shop/shop/ca.crt", "shop/shop/a/node.yaml", "empty/notes"} {
		path := filepath.Join(top, file)
		if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, nil, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	for _, c := range []struct{ working, given, want string }{
		{".", "orders", "orders"},
		{"orders", "orders", "."}, // although a node has that name too
		{"orders", "orders/", "."},
		{"orders", "staging", "staging"},
		{"shop", "shop", "shop"},
		{"empty", "empty", "empty"},
	} {
		t.Chdir(filepath.Join(top, c.working))
		if got := Find(c.given); got != c.want {
			t.Errorf("in %s, %s leads to %s, want %s", c.working, c.given, got, c.want)
		}
	}
}
