package pgconf_test

import (
	"slices"
	"testing"

	"github.com/holdfast-db/holdfast/internal/node/instance/instancetest"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgconf"
)

func TestCheckHBA(t *testing.T) {
	if p := pgconf.CheckHBA(instancetest.GoodRules); len(p) > 0 {
		t.Errorf("refused: %v", p)
	}
	for _, rule := range slices.Concat(instancetest.BadRules, refusedRules) {
		if p := pgconf.CheckHBA([]string{rule}); len(p) != 1 || p[0].Why == "" || p[0].Fix == "" {
			t.Errorf("%q: %v", rule, p)
		}
	}
}

// refusedRules are good for the server, and not for us.
var refusedRules = []string{"host all all 10.0.0/8 scram-sha-256", "host all all all trust", "host all all 10.0.0.0/8 trust", "host all all samenet trust", "hostssl all postgres 0.0.0.0/0 trust", "host all all 127.0.0.0/1 trust", "host all app app.example.com trust",
	`host replication"" all all scram-sha-256`, "local all app,@file peer", "include other.conf", "host all all all scram-sha-256\nhost all all all scram-sha-256",
	"hostssl all all ::/0 cert map=x", "hostssl all all all cert", "local all all peer map=x", "hostssl all all 0.0.0.0/0 scram-sha-256 clientcert=verify-full",
	"host replication all all scram-sha-256", "host app,replication all all scram-sha-256"}
