//go:build linux

package vm

import "testing"

func FuzzParseCounterKHz(f *testing.F) {
	for cpuinfo, want := range map[string]int{
		"cpu MHz\t\t: 800.000\nbogomips\t: 5192.24\nTLB size\t: 192 4K pages\n": 2_596_120,
		"cpu MHz\t\t: 800.000\n": 0,
		"bogomips\t: 0.00\n":     0,
	} {
		if got, err := parseCounterKHz(cpuinfo); got != want || (err != nil) != (want == 0) {
			f.Errorf("%q: got %d, %v; want %d", cpuinfo, got, err, want)
		}
		f.Add(cpuinfo)
	}
	f.Fuzz(func(t *testing.T, cpuinfo string) {
		if got, err := parseCounterKHz(cpuinfo); err == nil && got <= 0 {
			t.Errorf("got %d", got)
		}
	})
}
