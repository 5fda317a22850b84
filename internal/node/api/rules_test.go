package api

import (
	"strings"
	"testing"
)

func TestStandbyLacksARule(t *testing.T) {
	const local, ldap = "host all all samenet scram-sha-256", "host all app 10.1.0.0/16 ldap ldapbindpasswd=secret"
	s := Status{Primary: "a", Members: []Member{{Role: RolePrimary}, {Role: RoleStandby}, {Role: RoleStandby}, {Role: RoleReader}, {Role: RoleStandby}}}
	s.describeRules([]*Local{
		{Node: "a", OwnRules: &[]string{local, ldap}}, {Node: "b", OwnRules: &[]string{local}}, {Node: "c", OwnRules: &[]string{" " + local, ldap}},
		{Node: "reader", OwnRules: &[]string{}}, {Node: "older"},
	})
	if text := strings.Join(s.Warnings, ""); len(s.Warnings) != 1 || !strings.Contains(text, "failover to b") || strings.Contains(text, "secret") {
		t.Errorf("got %q", s.Warnings)
	}
}

func TestOrderOfRules(t *testing.T) {
	const all, app, reject = "host all all samenet md5", "host app app all md5 # web", "host all reports all reject"
	for _, x := range []struct {
		primary, standby []string
		differs          bool
	}{
		{[]string{reject, all}, []string{all, reject}, true},
		{[]string{all, reject}, []string{reject, app, all}, true},
		{[]string{`host "a#b" all all reject`, `host "a#b" app all md5`}, []string{`host "a#b" app all md5`, `host "a#b" all all reject`}, true},
		{[]string{all}, []string{all, app}, true},
		{[]string{reject, all, app}, []string{reject, app, all}, false},
		{[]string{all, reject, all}, []string{all, reject, all}, false},
	} {
		if got := ruleDifference(x.primary, x.standby); (got != "") != x.differs {
			t.Errorf("%q and %q: got %q", x.primary, x.standby, got)
		}
	}
}

func TestWaitingMinorRelease(t *testing.T) {
	var s Status
	s.describeOlderUpdates([]*Local{{Node: "a", PostgresUpdate: "17.10-1"}, nil, {Node: "b"}, {Node: "c", PostgresUpdate: "17.10-1"}})
	if len(s.Warnings) != 1 || !strings.Contains(s.Warnings[0], "17.10-1 waits on a, c") || !strings.Contains(s.Warnings[0], "deploy --upgrade") {
		t.Errorf("the warnings are %q", s.Warnings)
	}
}
