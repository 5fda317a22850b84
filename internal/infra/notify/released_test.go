package notify

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
	"github.com/holdfast-db/holdfast/internal/testutil/released"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

func TestReleasedFields(t *testing.T) {
	var s released.Schema
	s.Add("payload", reflect.TypeFor[Payload]())
	s.Add("notifications.json", reflect.TypeFor[saved]())
	s.Add("report", reflect.TypeFor[Report]())
	released.Keeps(t, "fields/notify.txt", slices.Concat(s.Fields, released.Values("state", Firing, Resolved, Happened),
		released.Values("severity", alarm.Info, alarm.Warning, alarm.Critical), released.Values("channel", ByWebhook, ByEmail, ByCommand, ByPing)))
}

var releasedFault = Fault{Key: "disk/b", Kind: "disk", Node: "b", Severity: alarm.Critical, Source: "b",
	Text: "the disk is full", Meaning: "It is safe.", Action: "Free some space."}

// releasedMessage has a notice in each state. Never change it: the released payloads are made from it.
func releasedMessage() message {
	since := time.Date(2026, 12, 1, 12, 0, 0, 0, time.UTC)
	event := Fault{Key: "failover/2", Kind: "failover", Node: "a", Severity: alarm.Warning, Text: "a is the primary", Meaning: "Nothing was lost.", Action: "None.", Event: true}
	ended := Fault{Key: "archive", Kind: "archive", Severity: alarm.Warning, Text: "WAL is not archived", Meaning: "A restore lacks it.", Action: "Check the bucket."}
	return message{subject: "shop", sender: "a", notices: []Notice{
		{Fault: releasedFault, State: Firing, Since: since, Repeated: true, Flapping: true},
		{Fault: event, State: Happened, Since: since},
		{Fault: ended, State: Resolved, Since: since},
	}}
}

// keepsPayload requires the fields of each released payload in got, and its values apart from the prose.
func keepsPayload(t *testing.T, name string, got []byte) {
	t.Helper()
	released.Record(t, name, got)
	pinned := regexp.MustCompile(`^\.(version|cluster|sender|severity|events|allowed_mentions)`)
	have := released.Leaves("", got, pinned)
	for _, r := range released.With(t, name) {
		for _, leaf := range released.Leaves("", r.Read(t, name), pinned) {
			if !slices.Contains(have, leaf) {
				t.Errorf("%s of %s has %s, and today's does not: %s", name, r, leaf, got)
			}
		}
	}
}

func TestReleasedWebhookPayloads(t *testing.T) {
	bodies := make(chan []byte, 1)
	server := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		bodies <- body
	}))
	defer server.Close()
	for _, f := range []Format{JSON, Slack, Discord} {
		if err := postWebhook(t.Context(), server.URL, f, releasedMessage()); err != nil {
			t.Fatal(err)
		}
		keepsPayload(t, "notify/webhook-"+string(f)+".json", <-bodies)
	}
	released.EachWith(t, "notify", func(t *testing.T, r released.Release) {
		released.Decode[Payload](t, r.Read(t, "notify/webhook-json.json"))
	})
}

func TestReleasedCommandInput(t *testing.T) {
	dir := t.TempDir()
	s := Settings{Command: []string{"/bin/sh", "-c", `cat >"$0/input" && env >"$0/env"`, dir}}
	_, sendErr := s.send(t.Context(), ByCommand, releasedMessage())
	input, inputErr := os.ReadFile(dir + "/input")
	env, envErr := os.ReadFile(dir + "/env")
	if err := errors.Join(sendErr, inputErr, envErr); err != nil {
		t.Fatal(err)
	}
	keepsPayload(t, "notify/command.json", input)
	variables := regexp.MustCompile(`(?m)^HOLDFAST_((CLUSTER|SEVERITY)=.*|TITLE|TEXT)`).FindAllString(string(env), -1)
	released.Keeps(t, "notify/command-variables.txt", variables)
}

// Nothing is sent to these receivers. The ledger names each by a digest of its settings.
var releasedSettings = Settings{Webhook: "http://127.0.0.1/hook", Command: []string{"/usr/local/bin/page"}}

func releasedNotifier(file string, onFailure func(string)) *Notifier {
	return New(Options{Subject: "shop", Host: "a", File: file, OnFailure: onFailure, Log: slog.New(slog.DiscardHandler)}, releasedSettings)
}

// TestRecordLedger takes the steps that leave a release's files: see released.Record. The webhook
// was told of a fault, and the command failed.
func TestRecordLedger(t *testing.T) {
	testenv.SkipUnlessLong(t)
	n := releasedNotifier(filepath.Join(t.TempDir(), "notifications.json"), func(string) {})
	webhook, command := releasedSettings.Receivers()[0], releasedSettings.Receivers()[1]
	n.mu.Lock()
	n.tracker.delivered(webhook, []Notice{{Fault: releasedFault, State: Firing}}, time.Now(), n.Host)
	n.recordOutcome(command, errors.New("exit status 1"))
	n.mu.Unlock()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	go n.save(ctx)
	var text []byte
	if err := wait.Until(ctx, time.Millisecond, func() bool { text, _ = os.ReadFile(n.File); return json.Valid(text) }); err != nil {
		t.Fatal(err)
	}
	released.Record(t, "notify/notifications.json", text)
}

// A host that misread its ledger would repeat its messages, and never tell of their ends.
func TestReleasedLedger(t *testing.T) {
	released.EachWith(t, "notify", func(t *testing.T, r released.Release) {
		released.Decode[saved](t, r.Read(t, "notify/notifications.json"))
		var alarm string
		report := releasedNotifier(r.Copy(t, "notify")+"/notifications.json", func(text string) { alarm = text }).Report()
		if told := report.Told; len(told) != 1 || told[0].Fault != releasedFault || !told[0].Firing || told[0].To != report.Receivers[0] {
			t.Errorf("told %+v, of the receivers %+v", told, report.Receivers)
		}
		if !strings.Contains(alarm, "notify.command: exit status 1") {
			t.Errorf("the alarm about failed deliveries is %q", alarm)
		}
	})
}
