package chart_test

import (
	"strings"
	"testing"
)

// TestServiceTypes exposes only the Services that the values name, on ports that need not collide.
func TestServiceTypes(t *testing.T) {
	t.Parallel()
	r := install(t, "service: {type: NodePort, annotations: {pool: writes}}")
	expect := func(want string) {
		t.Helper()
		got := r.kubectl("get", "service", "db-rw", "db-ro", "-o", "jsonpath={range .items[*]}{.spec.type}:{.spec.ports[0].port}:{.metadata.annotations.pool} {end}")
		if got != want {
			t.Errorf("the Services are %s, want %s", got, want)
		}
	}
	expect("NodePort:5432:writes ClusterIP:5432:")

	r.helm("upgrade", "service: {type: NodePort, ro: {type: NodePort, port: 5433, annotations: {pool: reads}}}")
	expect("NodePort:5432: NodePort:5433:reads")
	uri := r.secret("db-app", "ro-uri")
	if !strings.Contains(uri, ":5433/") {
		t.Error("ro-uri has another port")
	}
	r.awaitResult(uri, "SHOW transaction_read_only", "on")

	// These are the values and Services of a release of an earlier chart.
	r.helm("upgrade", "service: {type: NodePort, annotations: {pool: both}}")
	expect("NodePort:5432:both NodePort:5432:both")
}
