package dsn

import (
	"strings"
	"testing"
)

func TestProxyStrings(t *testing.T) {
	for _, form := range Forms() {
		for _, p := range []Proxy{{}, {Pooled: true}, {Pooled: true, PreparedStatements: true}} {
			p.Address = "[::1]:6432"
			s, err := String(form, Options{Proxy: &p, Hosts: three, FastFailover: true, Replica: true, User: "app", Database: "shop"})
			if err != nil || !strings.Contains(s, "6432") || strings.Contains(s, "5432") || strings.Contains(strings.ToLower(s), "timeout") || strings.Contains(s, "target") {
				t.Errorf("%s with %+v: %v\n%s", form, p, err, s)
			}
			unprepared := strings.Contains(s, "default_query_exec_mode=exec") || strings.Contains(s, "prepareThreshold=0")
			if unprepared != (p.Pooled && !p.PreparedStatements && (form == PGX || form == JDBC)) {
				t.Errorf("%s with %+v: %s", form, p, s)
			}
		}
	}
}

func TestNamesStayTextInRails(t *testing.T) {
	s, _ := String(Rails, Options{Hosts: three, User: "<%= `id` %>", Database: "a\"\nb: c"})
	if !strings.Contains(s, "username: \"<%%= `id` %>\"") || !strings.Contains(s, `database: "a\"\nb: c"`) {
		t.Error(s)
	}
}
