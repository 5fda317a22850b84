package api

import (
	"strings"
	"testing"
)

func TestStandbyLacksARule(t *testing.T) {
	const local, ldap = "host all all samenet scram-sha-256", "host all app 10.1.0.0/16 ldap ldapbindpasswd=secret"
	s := Status{Primary: "a", Members: []Member{{Role: RolePrimary}, {Role: RoleStandby}, {Role: RoleStandby}, {Role: RoleReader}, {Role: RoleStandby}}}
	s.describeRules([]*Local{
		{Node: "a", OwnRules: &[]string{local, ldap}}, {Node: "b", OwnRules: &[]string{local}}, {Node: "c", OwnRules: &[]string{ldap, " " + local}},
		{Node: "reader", OwnRules: &[]string{}}, {Node: "older"},
	})
	if text := strings.Join(s.Warnings, ""); len(s.Warnings) != 1 || !strings.Contains(text, "failover to b") || strings.Contains(text, "secret") {
		t.Errorf("got %q", s.Warnings)
	}
}
