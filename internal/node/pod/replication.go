package pod

import (
	"context"
	"encoding/json"
	"fmt"
	"strconv"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/node/orchestrator"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// This file applies the values mode and k when somebody changes them, and only then, so that an
// upgrade undoes no `cluster set`. The chart puts them on the Service NAME-rw, where they restart no
// pod. The Secret NAME-rollback has those that a primary has last dealt with.

const (
	replicationInterval = 3 * time.Second
	// replicationPatience lets a standby that restarts in the same upgrade become synchronous again.
	replicationPatience = 2 * time.Minute

	replicationKey    = "replication"
	replicationFormat = 1
)

// replicationValues are zero where the release has no value. They are stored as JSON.
type replicationValues struct {
	Format int    `json:"format"`
	Mode   string `json:"mode,omitempty"`
	K      int    `json:"k,omitempty"`
}

// changedSince returns the values to apply. A value that was removed changes nothing.
func (v replicationValues) changedSince(before replicationValues) (mode string, k int) {
	if v.Mode != before.Mode {
		mode = v.Mode
	}
	if v.K != before.K {
		k = v.K
	}
	return mode, k
}

// followReplication also runs on a primary that rejects clients, because a change of mode may be the way out.
func (p *platform) followReplication(ctx context.Context, agent orchestrator.Control) {
	var done replicationValues
	for working := time.Now(); wait.Sleep(ctx, replicationInterval); {
		var err error
		if agent.Leadership().Elected {
			done, err = p.applyReplication(ctx, agent, done)
		} else {
			done = replicationValues{}
		}
		if err == nil {
			working = time.Now()
			agent.Alarms().Set(alarm.ValuesPending, "")
		} else if time.Since(working) > replicationPatience {
			agent.Alarms().Set(alarm.ValuesPending, "cannot apply the release's mode and k: "+err.Error())
		}
	}
}

// applyReplication returns the values that need no more work. done is its last result.
func (p *platform) applyReplication(ctx context.Context, agent orchestrator.Control, done replicationValues) (replicationValues, error) {
	ctx, cancel := context.WithTimeout(ctx, 3*requestTimeout)
	defer cancel()
	service, err := p.api.services.Get(ctx, p.config.Cluster+"-rw", metav1.GetOptions{})
	if err != nil {
		return done, fmt.Errorf("read the Service: %w", err)
	}
	want := replicationValues{Format: replicationFormat, Mode: service.GetAnnotations()["holdfast/mode"]}
	want.K, _ = strconv.Atoi(service.GetAnnotations()["holdfast/k"]) // 0 without one
	if want == done {
		return done, nil
	}
	record, err := p.readSecret(ctx, "rollback")
	if err != nil {
		return done, fmt.Errorf("read the earlier values: %w", err)
	}
	before := p.earlierReplication(record)
	if before == want || before.Format > replicationFormat {
		return want, nil
	}
	if mode, k := want.changedSince(before); mode != "" || k != 0 {
		if err := agent.SetReplication(ctx, mode, k); err != nil {
			return done, err
		}
		p.Log.Info("applied changed values of the release", "mode", mode, "k", k)
	}
	text, _ := json.Marshal(want) // plain fields cannot fail
	if err := p.patchSecret(ctx, record, map[string][]byte{replicationKey: text}); err != nil {
		return done, fmt.Errorf("record the values: %w", err)
	}
	return want, nil
}

// earlierReplication returns the recorded values. Until there are any, it returns those of the
// pod's configuration, which the chart keeps as an installation or an earlier chart has left them.
func (p *platform) earlierReplication(record secret) (v replicationValues) {
	if json.Unmarshal(record.Data[replicationKey], &v) == nil {
		return v
	}
	v = replicationValues{K: p.config.K}
	if p.config.ModeGiven() {
		v.Mode = p.config.Mode
	}
	return v
}
