package notify

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"mime"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
)

// client follows no redirect, which would turn a POST into a GET that looks like a delivery.
var client = &http.Client{Transport: newTransport(), CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }}

// newTransport speaks only HTTP/1.1. HTTP/2 would send every retry over the one connection that
// has stopped answering.
func newTransport() *http.Transport {
	t := &http.Transport{Proxy: http.ProxyFromEnvironment, IdleConnTimeout: 90 * time.Second, TLSHandshakeTimeout: 10 * time.Second, Protocols: new(http.Protocols)}
	t.Protocols.SetHTTP1(true)
	return t
}

// busyError is a receiver's request to wait.
type busyError struct {
	error
	wait time.Duration
}

func postWebhook(ctx context.Context, address string, f Format, m message) error {
	u, err := url.Parse(address)
	if err != nil {
		return errors.New("invalid URL")
	}
	header, body := encode(u, f, m)
	answer, err := request(ctx, http.MethodPost, u.String(), header, body)
	if page := strings.ToLower(answer); err == nil && f != JSON && (strings.HasPrefix(page, "<!doctype html") || strings.HasPrefix(page, "<html")) {
		return errors.New("the answer is a web page, so this is not a webhook's URL")
	}
	return err
}

// hostIn reports whether u's host is one of the domains, or below one.
func hostIn(u *url.URL, domains ...string) bool {
	return slices.ContainsFunc(domains, func(d string) bool { return strings.HasSuffix("."+strings.ToLower(u.Hostname()), "."+d) })
}

func isDiscord(u *url.URL) bool { return hostIn(u, "discord.com", "discordapp.com") }

// encode returns the request that the service at u expects, and adjusts u.
func encode(u *url.URL, f Format, m message) (header http.Header, body []byte) {
	header, body = http.Header{"Content-Type": {"application/json"}}, m.json()
	switch f {
	case Slack:
		fields := struct {
			Text        string       `json:"text"`
			Type        string       `json:"type,omitempty"`
			Attachments []attachment `json:"attachments,omitempty"`
		}{Text: slackEscape(m.markdown())}
		if hostIn(u, "logic.azure.com", "api.powerplatform.com") { // a Teams workflow accepts anything, and posts only cards
			fields.Type, fields.Attachments = "message", []attachment{adaptiveCard(m)}
		}
		body, _ = json.Marshal(fields)
	case Discord:
		body, _ = json.Marshal(struct {
			Content  string              `json:"content"`
			Mentions map[string][]string `json:"allowed_mentions"`
		}{m.markdown(), map[string][]string{"parse": {}}})
		query := u.Query()
		query.Set("wait", "true") // without it, Discord reports no failure to store the message
		u.RawQuery = query.Encode()
	case Ntfy:
		body = []byte(m.plain())
		header = http.Header{"Content-Type": {"text/plain; charset=utf-8"}, "Title": {mime.BEncoding.Encode("utf-8", m.title())},
			"Priority": {map[alarm.Severity]string{alarm.Critical: "urgent", alarm.Warning: "high", alarm.Info: "default"}[m.severity()]}}
	case JSON:
	}
	if isDiscord(u) {
		// A URL without a version gets version 6, whose Retry-After counts milliseconds.
		u.Path = strings.Replace(u.Path, "/api/webhooks/", "/api/v10/webhooks/", 1)
		header.Set("User-Agent", "DiscordBot (https://github.com/holdfast-db/holdfast, 1)") // Discord may block other forms
	}
	return header, body
}

type attachment struct {
	ContentType string      `json:"contentType"`
	Content     cardElement `json:"content"`
}

type cardElement struct {
	Type    string        `json:"type"`
	Version string        `json:"version,omitempty"`
	Text    string        `json:"text,omitempty"`
	Body    []cardElement `json:"body,omitempty"`
	Inlines []cardElement `json:"inlines,omitempty"`
}

// adaptiveCard has a block for each line. A TextRun is never read as Markdown.
func adaptiveCard(m message) attachment {
	card := cardElement{Type: "AdaptiveCard", Version: "1.2"}
	for _, line := range strings.FieldsFunc(m.title()+"\n"+m.plain(), func(r rune) bool { return r == '\n' }) {
		card.Body = append(card.Body, cardElement{Type: "RichTextBlock", Inlines: []cardElement{{Type: "TextRun", Text: line}}})
	}
	return attachment{"application/vnd.microsoft.card.adaptive", card}
}

func ping(ctx context.Context, address string) error {
	answer, err := request(ctx, http.MethodGet, address, http.Header{}, nil)
	if answer == "OK (not found)" { // Healthchecks answers so with status 200
		return errors.New("the uptime service does not know this URL")
	}
	return err
}

// request returns the beginning of a successful answer. Its errors name only the URL's host.
func request(ctx context.Context, method, address string, header http.Header, body []byte) (string, error) {
	req, err := http.NewRequestWithContext(ctx, method, address, bytes.NewReader(body))
	if err != nil {
		return "", errors.New("invalid URL")
	}
	req.Header = header
	req.Header.Set("User-Agent", cmp.Or(header.Get("User-Agent"), "holdfast"))
	resp, err := client.Do(req)
	if failed, ok := errors.AsType[*url.Error](err); ok {
		if err = failed.Err; errors.Is(err, context.DeadlineExceeded) {
			err = fmt.Errorf("no answer within %s", sendTimeout)
		}
	}
	if err != nil {
		return "", fmt.Errorf("%s: %w", req.URL.Host, err)
	}
	defer func() { _ = resp.Body.Close() }()
	text, _ := io.ReadAll(io.LimitReader(resp.Body, 4096)) // the status decides
	answer := strings.TrimSpace(string(text))
	switch resp.StatusCode / 100 {
	case 2:
		return answer, nil
	case 3:
		return "", fmt.Errorf("%s answered %s: give the final URL", req.URL.Host, resp.Status)
	}
	err = fmt.Errorf("%s answered %s", req.URL.Host, resp.Status)
	if answer != "" && answer[0] != '<' {
		err = fmt.Errorf("%w: %s", err, answer)
	}
	if seconds, parseErr := strconv.ParseFloat(resp.Header.Get("Retry-After"), 64); parseErr == nil && seconds > 0 {
		return "", busyError{err, time.Duration(min(seconds, 900) * float64(time.Second))}
	}
	return "", err
}
