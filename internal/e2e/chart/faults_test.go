package chart_test

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

func TestPowerOff(t *testing.T) {
	r := install(t, "")
	l := r.startLoad(r.uri())
	for round := 1; round <= testenv.Rounds(3, 10); round++ {
		primary := r.healthy(3)
		node := r.nodeOf(primary)
		l.awaitWrites()
		r.PowerOff(node)
		t.Logf("power-off %d (%s on %s): no writes for %v", round, primary, node, l.awaitWrites())
		r.eventually("the Services to drop "+primary, func() error {
			if pods := append(r.behind("-rw"), r.behind("-ro")...); slices.Contains(pods, primary) {
				return fmt.Errorf("they lead to %v", pods)
			}
			return nil
		})
		r.PowerOn(node)
	}
	r.healthy(3)
	l.verify(l.uri)
}

// TestWithoutControlPlane fails over while neither the API server nor DNS answers.
func TestWithoutControlPlane(t *testing.T) {
	r := install(t, "mode: required") // a commit proves that the standby found the new primary
	uri, direct := r.uri(), r.secret("db-app", "multihost-uri")
	r.awaitResult(direct, "SHOW transaction_read_only", "off")
	for _, pod := range []string{"db-0", "db-1", "db-2"} {
		direct = strings.Replace(direct, pod+".db-pods."+r.namespace+".svc", r.get("pod/"+pod, ".status.podIP"), 1)
	}
	l := r.startLoad(direct)
	node := r.nodeOf(r.healthy(3))
	t.Cleanup(func() { r.Run(r.Script, "resume") })
	r.Run(r.Script, "pause")
	r.PowerOff(node)
	t.Log("no writes for", l.awaitWrites())
	r.Run(r.Script, "resume")
	l.verify(uri)
	r.PowerOn(node)
	r.healthy(3)
}

// TestPodWithoutControlPlane gives a standby a new IP while the other hears neither the API server nor DNS.
func TestPodWithoutControlPlane(t *testing.T) {
	t.Parallel()
	r := install(t, "")
	primary := r.healthy(3)
	standbys := slices.DeleteFunc([]string{"db-0", "db-1", "db-2"}, func(pod string) bool { return pod == primary })
	cutOff, moved := standbys[0], standbys[1]
	ip, oldIP := r.get("pod/"+cutOff, ".status.podIP"), r.get("pod/"+moved, ".status.podIP")
	r.Run(r.Script, "cut", ip)
	t.Cleanup(func() { r.Run(r.Script, "uncut", ip) })
	awaitLog := func(text string) {
		r.eventually(cutOff+" to log "+text, func() error {
			log, err := r.try("logs", cutOff)
			if err == nil && !strings.Contains(log, text) {
				return errors.New("it has not")
			}
			return err
		})
	}
	awaitLog("cannot watch pods")

	r.kubectl("delete", "pod", moved)
	r.healthy(3)
	newIP := r.get("pod/"+moved, ".status.podIP")
	if newIP == oldIP {
		t.Fatalf("%s kept its IP", moved)
	}
	awaitLog(newIP)
}

// TestFrozenPrimary wakes a primary's agent after it was replaced, and then crashes its successor.
func TestFrozenPrimary(t *testing.T) {
	t.Parallel()
	r := install(t, "")
	l := r.startLoad(r.uri())
	signalAgent := func(pod, signal string) {
		pid := r.kubectl("exec", pod, "--", "pgrep", "--oldest", "--parent", "1")
		_, _ = r.try("exec", pod, "--", "kill", "-"+signal, pid) // the container may end first
	}
	old := r.healthy(3)
	signalAgent(old, "STOP")
	r.eventually("a failover", func() error { // until then, the pod's Postgres still commits
		if pods := r.behind("-rw"); len(pods) != 1 || pods[0] == old {
			return fmt.Errorf("the Service leads to %v", pods)
		}
		return nil
	})
	l.awaitWrites()
	epoch, version := r.get("endpointslice/db-rw", ".metadata.annotations.holdfast/epoch"), r.get("endpointslice/db-rw", ".metadata.resourceVersion")
	signalAgent(old, "CONT")
	primary := r.healthy(3)
	rewritten := r.get("endpointslice/db-rw", ".metadata.resourceVersion") != version
	if s := r.await("a primary", func(s api.Status) bool { return s.Open }); rewritten && fmt.Sprint(s.Epoch) == epoch {
		t.Error("the -rw Service changed without an election")
	}

	signalAgent(primary, "KILL")
	r.kubectl("wait", "pod/"+primary, "--for=jsonpath={.status.containerStatuses[0].restartCount}=1", "--timeout=2m")
	r.kubectl("delete", "pod", r.healthy(3), "--force", "--grace-period=0")
	r.healthy(3)
	l.awaitWrites()
	l.verify(l.uri)
}

func TestEmptyVolume(t *testing.T) {
	t.Parallel()
	r := install(t, "")
	l := r.startLoad(r.uri())
	r.healthy(3)
	volume := r.get("pvc/data-db-0", ".spec.volumeName")
	r.wipe("db-0") // the pod that ran initdb
	survivor := r.healthy(3)
	if r.get("pvc/data-db-0", ".spec.volumeName") == volume {
		t.Fatal("db-0 kept its volume")
	}
	l.awaitWrites()

	// Two empty members are a majority, but must neither vote nor bootstrap.
	r.wipe(slices.DeleteFunc([]string{"db-0", "db-1", "db-2"}, func(pod string) bool { return pod == survivor })...)
	r.await("all agents, and no primary", func(s api.Status) bool {
		return !s.Open && !slices.ContainsFunc(s.Members, func(m api.Member) bool { return !m.Answers })
	})
	r.holdfast(survivor, "cluster", "recover", "--yes")
	r.healthy(3)
	l.awaitWrites()
	l.verify(l.uri)
}

// TestOnlyTheFourthVolumeSurvives reinstalls a release whose bootstrap members are all empty.
func TestOnlyTheFourthVolumeSurvives(t *testing.T) {
	t.Parallel()
	const four = `{topologyKey: "", replicas: 4}`
	r := newRelease(t, "db")
	r.helm("install", four, "--wait")
	if r.healthy(4) != "db-3" {
		r.holdfast("db-0", "switchover", "db-3")
	}
	r.healthy(4)
	l := r.startLoad(r.uri())
	l.awaitWrites()
	l.Stop()
	r.uninstall()
	r.kubectl("delete", "pvc", "data-db-0", "data-db-1", "data-db-2")

	r.helm("install", `topologyKey: ""`)
	r.awaitNote("data-db-3 is older than this release")
	r.helm("upgrade", four)
	r.eventually("the recovery", func() error {
		_, err := r.try("exec", "db-3", "--", "holdfast", "cluster", "recover", "--yes")
		return err
	})
	r.healthy(4)

	// Empty again, the three start as removed members, whom the survivor does not contact.
	r.wipe("db-0", "db-1", "db-2")
	r.await("the survivor's member list", func(s api.Status) bool { return !s.Open && len(s.Members) == 4 })
	r.holdfast("db-3", "cluster", "recover", "--yes")
	r.healthy(4)
	l.verify(l.uri)
}
