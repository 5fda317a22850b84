package local

import "testing"

func TestOverload(t *testing.T) {
	for loadavg, want := range map[string]string{"25.77 27.07 24.64 9/812 4242\n": "load average 26 on 2 CPUs at the start", "3.90 9.00 9.00 1/90 7\n": "", "": ""} {
		if got := overload(loadavg, 2); got != want {
			t.Errorf("%q: %q, want %q", loadavg, got, want)
		}
	}
}
