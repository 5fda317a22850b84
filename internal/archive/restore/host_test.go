package restore

import (
	"fmt"
	"testing"
)

func TestMemoryReductions(t *testing.T) {
	for _, c := range []struct {
		configured map[string]string
		memory     int64
		want       string
	}{
		{nil, 8 << 30, "[] 0"},
		{map[string]string{"shared_buffers": "128MB", "huge_pages": "try", "wal_buffers": "-1"}, 100 << 20, "[] 0"},
		{map[string]string{"shared_buffers": "2GB"}, 8 << 30, "[{shared_buffers 128MB}] 0"},
		{map[string]string{"shared_buffers": "524288"}, 8 << 30, "[{shared_buffers 2048MB} {shared_buffers 128MB}] 0"},
		{map[string]string{"shared_buffers": "7.5 GB", "huge_pages": "on"}, 8 << 30, "[{shared_buffers 2048MB} {huge_pages try} {shared_buffers 128MB}] 1"},
		{map[string]string{"shared_buffers": "1TB", "wal_buffers": "1GB"}, 0, "[{wal_buffers -1} {shared_buffers 128MB}] 0"},
	} {
		if got := fmt.Sprint(memoryReductions(c.configured, c.memory)); got != c.want {
			t.Errorf("%v with %d bytes: got %s, want %s", c.configured, c.memory, got, c.want)
		}
	}
}
