package kubernetes_test

import (
	"fmt"
	"os"
	"testing"

	"github.com/holdfast-db/holdfast/internal/lab/result"
)

// sharedVolume creates the class "shared" with one volume that every node can mount,
// because the nodes share this machine's file system.
func (l *lab) sharedVolume() {
	dir := l.t.TempDir()
	if err := os.Chmod(dir, 0o777); err != nil {
		l.t.Fatal(err)
	}
	l.t.Cleanup(func() { l.Kubectl("delete", "volumeattachments,pv,storageclasses", "-l", "static") })
	l.Apply("default", fmt.Sprintf(`
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: shared, labels: {static: "true"}}
provisioner: kubernetes.io/no-provisioner
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: shared, labels: {static: "true"}}
spec: {storageClassName: shared, capacity: {storage: 10Gi}, accessModes: [ReadWriteOnce], hostPath: {path: %q}}
`, dir))
}

func (l *lab) attach(node string) {
	l.Apply("default", fmt.Sprintf(`
apiVersion: storage.k8s.io/v1
kind: VolumeAttachment
metadata: {name: %[1]s, labels: {static: "true"}}
spec: {attacher: linstor.csi.linbit.com, nodeName: %[1]s, source: {persistentVolumeName: shared}}
`, node))
	l.Kubectl("patch", "volumeattachment", node, "--subresource=status", "--type=merge", "-p", `{"status":{"attached":true}}`)
}

// The test plays Piraeus: it writes the VolumeAttachments and evicts the dead node's pod.
func TestPodFollowsItsVolume(t *testing.T) {
	for setup, pod := range map[string]string{"cnpg-single": "pg-1", "sqlite-pod": "app-0"} {
		t.Run(setup, func(t *testing.T) {
			l := newLab(t)
			l.NeedOperator()
			l.sharedVolume()
			l.start("setups: [{setup: " + setup + ", disk: shared}]\nexperiments: [{experiment: power-off, " + load + "}]")
			dead := l.awaitCut()
			l.attach(dead)
			l.await("get", "node", dead, "-o", "jsonpath={.spec.taints}")
			l.Kubectl("delete", "volumeattachment", dead)
			// The attachment must precede the pod, so leave the scheduler one choice.
			next := l.Kubectl("get", "pods", "-n", "cnpg-system", "-o", "jsonpath={.items[0].spec.nodeName}")
			for _, node := range []string{"node1", "node2", "node3"} {
				if node != dead && node != next {
					l.Kubectl("cordon", node)
				}
			}
			uncordon := func() { l.Kubectl("uncordon", "-l", "holdfast/disposable") }
			t.Cleanup(uncordon)
			l.attach(next)
			namespace := l.Kubectl("get", "pv", "shared", "-o", "jsonpath={.spec.claimRef.namespace}")
			l.Kubectl("delete", "pod", "-n", namespace, pod, "--force")
			l.await("get", "pod", "-n", namespace, pod, "--ignore-not-found", "-o", "jsonpath={.spec.nodeName}")
			uncordon()

			c := cell(t, l.finish(), "power-off", nil)
			assertTimeline(t, c, result.EventVolumeDetached, result.EventVolumeAttached, result.EventFirstAck, result.EventPowerOn, result.EventRejoined)
			assertTimeline(t, c, result.EventNodeNotReady, result.EventFailoverStarted)
			if c.RecoveryMode != result.RecoveryAutomatic {
				t.Errorf("recovery is %s: %s", c.RecoveryMode, c.Recovery)
			}
			if policy := l.Kubectl("get", "pv", "shared", "-o", "jsonpath={.spec.persistentVolumeReclaimPolicy}"); policy != "Retain" {
				t.Errorf("the lab changed a static volume's policy to %s", policy)
			}
		})
	}
}
