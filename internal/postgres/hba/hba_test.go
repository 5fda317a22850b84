package hba

import "testing"

func FuzzCheck(f *testing.F) {
	f.Add(`host all all 10.0.0.0/8 ldap ldapserver=a,ldapport=1 ldapbasedn="dc=example,dc=net"`)
	f.Add(`host "my db" a, b 10.0.0.0 255.0.0.0 md5 # comment`)
	f.Fuzz(func(t *testing.T, rule string) {
		if why, fix := Check(rule); (why == "") != (fix == "") {
			t.Errorf("%q has the problem %q and the fix %q", rule, why, fix)
		}
	})
}
