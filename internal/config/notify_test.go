package config

import (
	"strings"
	"testing"
)

var badNotify = map[string]string{
	"webhook: htps://hooks.example.com/s3cr3t":                 "notify.webhook: give the whole URL",
	"webhook: hooks.example.com/T1/s3cr3t":                     "notify.webhook: give the whole URL",
	"webhook: s3cr3t":                                          "notify.webhook: give the whole URL",
	"webhok: https://hooks.example.com/s3cr3t":                 `unknown key "webhok"`,
	"slack: https://hooks.example.com/s3cr3t":                  `unknown key "slack"`,
	"webhook = https://hooks.example.com/s3cr3t":               "instead of =",
	"webhook: [https://h.example.com/s3cr3t, x]":               "single value",
	"webhook: https://h.example.com:99999/s3cr3t":              "port",
	"ping: “https://h.example.com/s3cr3t”":                     "notify.ping",
	"{webhook: 'https://h.example.com/s3cr3t', format: teams}": "notify.format",
	"format: json": "notify.webhook: missing",
	"command: [curl, 'https://h.example.com/s3cr3t']":                                          "absolute path",
	"{ping: 'https://h.example.com/s3cr3t', repeat: 5s}":                                       "notify.repeat",
	"email: {server: smtp.example.com, password: s3cr3t}":                                      "notify.email.server",
	"email: {server: 'h:25', from: a@h, to: nobody}":                                           "notify.email.to",
	"email:\n    password: @s3cr3t: x":                                                         "quotes",
	"email:\n    pasword: s3cr3t":                                                              "unknown key",
	"email: {server: 'h:25', from: a@h, to: b@h, password: s3cr3t}":                            "notify.email.user",
	"email: {server: 'h:25', from: a@h, to: b@h, tls: none, user: u, password: s3cr3t}":        "unencrypted",
	"webhook:\u00a0https://h.example.com/s3cr3t\n  repeat: 1h":                                 "a non-breaking space",
	"webhook: https://h.example.com/s3cr3t\u200b":                                              "an invisible character",
	"webhook: “https://h.example.com/s3cr3t”":                                                  "a curly quote",
	"webhook: https://h.example.com/s3cr3t/${TOKEN}":                                           "does not expand",
	"email:\n    password: *s3cr3t":                                                            "quotes",
	"email:\n    {server: 'h:25', from: a@h, to: b@h, user: u, password: '${PASSWORD}'}":       "does not expand",
	"email:\n    server: h:25\n    from: a@h\n    to: b@h\n    user: u\n    password: &s3cr3t": "quotes",
	"repeat: 1h": "nobody would be told",
}

func TestBadNotifySettings(t *testing.T) {
	for text, want := range badNotify {
		_, err := ParseNotify("notify.yaml", []byte("notify:\n  "+text+"\n"))
		if err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "s3cr3t") {
			t.Errorf("%s: got %v, want %q", text, err, want)
		}
	}
	if _, err := ParseNotify("notify.yaml", []byte("webhook: https://h.example.com/s3cr3t\n")); err == nil || strings.Contains(err.Error(), "s3cr3t") {
		t.Errorf("without the section: %v", err)
	}
}

func FuzzParseNotify(f *testing.F) {
	for text := range badNotify {
		f.Add("notify:\n  " + text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		if s, err := ParseNotify("notify.yaml", []byte(text)); err == nil && !s.Redacted().Enabled() {
			t.Error("accepted without a receiver")
		}
	})
}

func TestErrorsHidePartsOfSecrets(t *testing.T) {
	for _, section := range []string{
		"email:\n    server: smtp://u:SECRET@127.0.0.1:2525",
		"email:\n    password: |SECRET",
		"email: {user: u, password: SEC,RET}",
		"email: {user: u, password: *SECRET}",
		"http://127.0.0.1/hooks/SECRET: 1",
		"http://127.0.0.1/hooks/SECRET:",
	} {
		if _, err := ParseNotify("notify.yaml", []byte("notify:\n  "+section+"\n")); err == nil || strings.Contains(err.Error(), "RET") {
			t.Errorf("%s: %v", section, err)
		}
	}
}
