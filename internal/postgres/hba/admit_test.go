package hba

import (
	"net"
	"strings"
	"testing"
)

func TestMayAdmit(t *testing.T) {
	own := []*net.IPNet{{IP: net.ParseIP("10.0.0.1"), Mask: net.CIDRMask(24, 32)}}
	for rules, want := range map[string]bool{
		"":                                                     false,
		"local all all peer":                                   false,
		"host all all samenet scram-sha-256":                   true,
		"host all all samehost scram-sha-256":                  false,
		"hostssl shop app 10.0.0.0/8 md5":                      true,
		"host all all 10.1.0.0/16 md5":                         false,
		"host all all ::/0 md5":                                false,
		"host all all 10.0.0.0 255.0.0.0 md5":                  true,
		"host all all 10.1.0.0 255.255.0.0 md5":                false,
		"host all all .example.com md5":                        true,
		"host all all 10.0.0.7/32 reject;host all all all md5": false,
		"host all app all reject;host all all all md5":         true,
		"hostnossl all all all reject;host all all all md5":    true,
		"host all all web1 reject;host all all all md5":        true,
	} {
		if MayAdmit(strings.Split(rules, ";"), net.ParseIP("10.0.0.7"), own) != want {
			t.Errorf("%s: want %v", rules, want)
		}
	}
}
