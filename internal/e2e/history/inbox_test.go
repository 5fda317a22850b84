package history

import (
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/infra/notify"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// inbox is the webhook that receives the cluster's notifications.
type inbox struct {
	log    func(format string, args ...any)
	excuse func(kind excuse, detail string)

	mu       sync.Mutex
	messages []message
}

type message struct {
	notify.Payload
	at time.Time
}

func (m message) String() string {
	return fmt.Sprintf("\n%s %s\n%s\n", m.at.Format(clock), m.Title, m.Text)
}

// ends reports whether the message only says that faults have ended.
func (m message) ends() bool { return m.Events[0].State == notify.Resolved }

func (in *inbox) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	m := message{at: time.Now()}
	if err := json.NewDecoder(r.Body).Decode(&m.Payload); err != nil || len(m.Events) == 0 {
		http.Error(w, "no notification", http.StatusBadRequest)
		return
	}
	in.log("message from %s: %s", m.Sender, m.Title)
	open := in.open()
	m.Events = slices.DeleteFunc(m.Events, func(e notify.PayloadEvent) bool {
		_, counted := open[e.Key]
		excused := e.Kind == alarm.Overloaded && !counted && (e.State == notify.Resolved || testenv.MachineIsOverloaded())
		if excused {
			in.excuse(alarmUp(string(alarm.Overloaded)), e.Text)
		}
		return excused
	})
	if len(m.Events) == 0 {
		return
	}
	in.mu.Lock()
	defer in.mu.Unlock()
	in.messages = append(in.messages, m)
}

func (in *inbox) since(t time.Time) []message {
	in.mu.Lock()
	defer in.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(in.messages), func(m message) bool { return m.at.Before(t) })
}

func (in *inbox) all() []message { return in.since(time.Time{}) }

// open returns, by key, the faults that were told and whose end was not.
func (in *inbox) open() map[string]notify.PayloadEvent {
	open := map[string]notify.PayloadEvent{}
	for _, m := range in.all() {
		for _, e := range m.Events {
			delete(open, e.Key)
			if e.State == notify.Firing {
				open[e.Key] = e
			}
		}
	}
	return open
}
