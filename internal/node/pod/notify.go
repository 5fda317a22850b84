package pod

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/infra/notify"
	"github.com/holdfast-db/holdfast/internal/node/orchestrator"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// notifyFile is the key of the Secret that holds a whole notify section.
const notifyFile = "notify.yaml"

// readNotify reads the mounted Secret. With an error, it returns no settings.
func readNotify(dir string) (notify.Settings, error) {
	if dir == "" {
		return notify.Settings{}, nil
	}
	entries, err := os.ReadDir(dir)
	if err != nil {
		return notify.Settings{}, err
	}
	keys := map[string]string{}
	for _, e := range entries {
		if strings.HasPrefix(e.Name(), "..") { // the kubelet's own
			continue
		}
		text, err := config.ReadFile(filepath.Join(dir, e.Name()))
		if err != nil {
			return notify.Settings{}, err
		}
		keys[e.Name()] = string(text)
	}
	s, err := notifyOf(dir, keys)
	if err != nil {
		return notify.Settings{}, err
	}
	return s, nil
}

// notifyOf refuses a key that nothing uses, because it may be a misspelt one.
func notifyOf(dir string, keys map[string]string) (s notify.Settings, err error) {
	if text, ok := keys[notifyFile]; ok {
		if s, err = config.ParseNotify(notifyFile, []byte(text)); err != nil {
			return s, err
		}
	}
	for key, text := range keys {
		switch text = strings.TrimSpace(text); {
		case text == "":
			return s, fmt.Errorf("the key %s is empty", key)
		case key == "webhook":
			s.Webhook = text
		case key == "ping":
			s.Ping = text
		case key != notifyFile && filepath.Join(dir, key) != s.Email.PasswordFile:
			return s, fmt.Errorf("unknown key %s: use webhook, ping or %s", key, notifyFile)
		}
	}
	if !s.Enabled() {
		return s, errors.New("it is missing or empty: create it with the key webhook, ping or " + notifyFile)
	}
	bad := s.Validate()
	if bad == nil {
		bad = s.CheckHost()
	}
	if bad != nil {
		return s, fmt.Errorf("%s: %w", bad.Key, *bad)
	}
	return s, nil
}

// followNotify applies changes of the Secret. While it is invalid, the previous settings stay.
func (p *platform) followNotify(ctx context.Context, agent orchestrator.Control) {
	applied := p.config.Notify
	for p.NotifyDir != "" {
		next, err := readNotify(p.NotifyDir)
		if err == nil && !reflect.DeepEqual(next, applied) {
			c := *p.config
			c.Notify = next
			if _, err = p.writeConfig(&c); err == nil {
				err = agent.Reload(ctx)
			}
			if err == nil {
				applied = next
			}
		}
		problem := ""
		if err != nil {
			problem = "cannot use the Secret in notify.existingSecret: " + err.Error()
		}
		agent.Alarms().Set(alarm.NotifySecret, problem)
		if !wait.Sleep(ctx, 5*time.Second) {
			return
		}
	}
}
