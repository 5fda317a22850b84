package localnode

import (
	"strings"
	"testing"
)

// The error explains how to start the agent, and names the cluster if only one is configured.
func TestNobodyRuns(t *testing.T) {
	for want, configured := range map[string][]string{
		"systemctl start holdfast-node@NAME`, or `holdfast node --config FILE`":                             nil,
		"systemctl start holdfast-node@shop`, or `holdfast node --config /etc/holdfast/shop/node.yaml`. If": {"/etc/holdfast/shop/node.yaml"},
	} {
		if err := nobodyRuns(configured); !strings.Contains(err.Error(), want) {
			t.Errorf("%v", err)
		}
	}
}
