package priority

import (
	"fmt"
	"os"
	"strings"
	"testing"
)

func TestCodeInUseBecomesPrivate(t *testing.T) {
	mappings := programMappings()
	for _, m := range mappings {
		m.copyPresentPages()
	}
	smaps, err := os.ReadFile("/proc/self/smaps")
	if err != nil {
		t.Fatal(err)
	}
	_, code, _ := strings.Cut(string(smaps), " r-xp ")
	_, anonymous, _ := strings.Cut(code, "\nAnonymous:")
	var kilobytes int
	_, _ = fmt.Sscan(anonymous, &kilobytes)
	if kilobytes < 100 {
		t.Errorf("%d kB of the code are private", kilobytes)
	}
	if after := programMappings(); fmt.Sprint(after) != fmt.Sprint(mappings) {
		t.Errorf("the mappings were %v, and are %v", mappings, after)
	}
}
