package replica

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/infra/notify"
)

const (
	notifiersDir = controlDir + "notifiers/"

	// NotifierPeriod is the longest time between the records of a host that sees no fault.
	NotifierPeriod = 30 * time.Second
	// NotifierExpiry is longer than any fault stays in a ledger.
	NotifierExpiry = 26 * time.Hour
)

// Notifier is the record of a host that runs with --notify: what it has told, and what it could not deliver.
// It holds no address of a receiver.
type Notifier struct {
	Version int       `json:"version"`
	Time    time.Time `json:"time"`
	Started time.Time `json:"started_at"` // of the process
	Host    string    `json:"host"`
	Node    string    `json:"node"`
	Role    string    `json:"role"`
	notify.Report
}

// Period is the longest time until the next record. Other hosts rely on the faults that it lists.
func (n Notifier) Period() time.Duration {
	if len(n.Active) > 0 {
		return notify.Interval
	}
	return NotifierPeriod
}

// Live reports whether a record of that age still speaks for its host.
func (n Notifier) Live(age time.Duration) bool { return n.Role != RoleStopped && age < 3*n.Period() }

// Undelivered describes the host's lasting failures by channel.
func (n Notifier) Undelivered() map[notify.Channel]string {
	texts := map[notify.Channel]string{}
	for _, f := range n.Failures {
		if f.Serious() {
			texts[f.Channel] = fmt.Sprintf("%s cannot deliver to notify.%s: %s", n.Host, f.Channel, f.Error)
		}
	}
	return texts
}

func notifierKey(node string) string { return notifiersDir + node + ".json" }

// WriteNotifier stores a record.
func (r *Replica) WriteNotifier(ctx context.Context, n Notifier) error {
	n.Version = formatVersion
	r.addToIndex(ctx, notifierKey(n.Node))
	return writeRecord(ctx, r, notifierKey(n.Node), &n)
}

// DeleteNotifier deletes a node's record.
func (r *Replica) DeleteNotifier(ctx context.Context, node string) error {
	return r.Delete(ctx, notifierKey(node), indexKey(notifierKey(node)))
}

// NotifierNodes lists the nodes that have a record.
func (r *Replica) NotifierNodes(ctx context.Context) ([]string, error) {
	return r.nodesIn(ctx, notifiersDir)
}

// Notifiers reads the records of nodes, and leaves out those that are gone or unreadable.
func (r *Replica) Notifiers(ctx context.Context, nodes []string) (all []Notifier, err error) {
	for _, node := range nodes {
		n, err := readRecord[Notifier](ctx, r, notifierKey(node))
		if err == nil && n.Node == node {
			all = append(all, n)
		} else if err != nil && !errors.Is(err, bucket.ErrNotFound) && !errors.Is(err, ErrDamaged) && !errors.Is(err, ErrFormat) {
			return nil, err
		}
	}
	return all, nil
}

// NotifierStatus is one running host's notifications.
type NotifierStatus struct {
	Host string `json:"host"`
	Node string `json:"node"`
	Role string `json:"role"`
	notify.Status
}

// addNotifiers lists the running hosts that notify, and raises an alarm for each failed delivery.
func (r *Replica) addNotifiers(ctx context.Context, s *Status) error {
	nodes, err := r.NotifierNodes(ctx)
	if err != nil {
		return err
	}
	records, err := r.Notifiers(ctx, nodes)
	slices.SortStableFunc(records, func(a, b Notifier) int { return strings.Compare(a.Host, b.Host) })
	for _, n := range records {
		down := slices.ContainsFunc(s.Hosts, func(h Host) bool { return h.Node == n.Node && (h.Role == roleUnknown || h.Role == RoleStopped) })
		if down || !n.Live(time.Since(n.Time)) {
			continue
		}
		s.Notifications = append(s.Notifications, NotifierStatus{n.Host, n.Node, n.Role, n.Status})
		for _, to := range n.Receivers {
			if text := n.Undelivered()[to.Channel]; text != "" {
				s.Alarms = append(s.Alarms, Alarm{alarm.SQLiteNotifyFailing, text + "; fix that, then run `holdfast notify test --sqlite DB` there"})
			}
		}
	}
	return err
}
