package notify

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"mime"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"
)

// client follows no redirect, which would turn a POST into a GET that looks like a delivery.
var client = &http.Client{CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }}

// busyError is a receiver's request to wait.
type busyError struct {
	error
	wait time.Duration
}

func postWebhook(ctx context.Context, address string, f Format, m message) error {
	header, body := http.Header{"Content-Type": {"application/json"}}, m.json()
	switch f {
	case Slack:
		body, _ = json.Marshal(map[string]string{"text": slackEscape(m.markdown())})
	case Discord:
		body, _ = json.Marshal(struct {
			Content  string              `json:"content"`
			Mentions map[string][]string `json:"allowed_mentions"`
		}{m.markdown(), map[string][]string{"parse": {}}})
		if u, err := url.Parse(address); err == nil { // without it, Discord reports no failure to store the message
			query := u.Query()
			query.Set("wait", "true")
			u.RawQuery = query.Encode()
			address = u.String()
		}
	case Ntfy:
		body = []byte(m.plain())
		header = http.Header{"Content-Type": {"text/plain; charset=utf-8"}, "Title": {mime.BEncoding.Encode("utf-8", m.title())},
			"Priority": {map[Severity]string{Critical: "urgent", Warning: "high", Info: "default"}[m.severity()]}}
	case JSON:
	}
	answer, err := request(ctx, http.MethodPost, address, header, body)
	if page := strings.ToLower(answer); err == nil && f != JSON && (strings.HasPrefix(page, "<!doctype html") || strings.HasPrefix(page, "<html")) {
		return errors.New("the answer is a web page, so this is not a webhook's URL")
	}
	return err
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
	req.Header.Set("User-Agent", "holdfast")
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
