package kubeaudit

import "testing"

func TestCrowdedNamespaceIsRefused(t *testing.T) {
	var inv Inventory
	inv.clusters.items = make([]cluster, maxInNamespace)
	if err := inv.CheckSize(); err != nil {
		t.Error(err)
	}
	inv.workloads.items = make([]workload, 1)
	if inv.CheckSize() == nil {
		t.Error("a namespace past the limit was accepted")
	}
}
