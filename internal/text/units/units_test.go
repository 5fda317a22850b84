package units

import "testing"

func TestBytes(t *testing.T) {
	for n, want := range map[int64]string{
		0: "0 B", 1023: "1023 B", 1024: "1 kB", 1536: "1.5 kB", 1 << 20: "1 MB", 1<<20 - 1: "1 MB", 1000 << 20: "1000 MB",
		1234567: "1.18 MB", 12345678: "11.8 MB", 123456789: "118 MB", -3 << 30: "-3 GB", 1 << 62: "4096 PB",
	} {
		if got := Bytes(n); got != want {
			t.Errorf("Bytes(%d) = %q, want %q", n, got, want)
		}
	}
}
