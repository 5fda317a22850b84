package rebuild

import "testing"

func TestProgress(t *testing.T) {
	var done, total int64
	p := &progress{tell: func(d, of int64) { done, total = d, of }}
	for _, s := range []string{"waiting for check", "point\n    0/23", "456 kB (0%), 0/1 tablespace (...)\r12000/23456 kB (51%), 0/1 tablespace\npg_basebackup: error: ", "connection lost"} {
		if n, err := p.Write([]byte(s)); n != len(s) || err != nil {
			t.Fatal(n, err)
		}
	}
	if done != 12000<<10 || total != 23456<<10 {
		t.Errorf("%d of %d bytes", done, total)
	}
	if got := p.messages(); got != "waiting for checkpoint\npg_basebackup: error: connection lost" {
		t.Errorf("complaints: %q", got)
	}
}
