package notify

import (
	"bytes"
	"context"
	"errors"
	"os/exec"
	"time"

	"github.com/holdfast-db/holdfast/internal/sys/userprog"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

const (
	sendTimeout  = 10 * time.Second
	messagePause = time.Second // Slack accepts one message a second
)

// send delivers m, in several parts if it is long, and returns how many of its notices arrived.
// Its error holds no secret.
func (s Settings) send(ctx context.Context, c Channel, m message) (sent int, err error) {
	for rest := m; len(rest.notices) > 0 && err == nil; rest.notices = m.notices[sent:] {
		if sent > 0 && !wait.Sleep(ctx, messagePause) {
			return sent, ctx.Err()
		}
		part := rest.first(JSON)
		if c == ByWebhook {
			part = rest.first(s.format())
		}
		var reached bool
		if reached, err = s.sendPart(ctx, c, part); reached || err == nil {
			sent += len(part.notices)
		}
	}
	if err == nil {
		return sent, nil
	}
	busy, _ := errors.AsType[busyError](err)
	return sent, busyError{errors.New(oneLine(s.scrub(err.Error()), 300)), busy.wait}
}

// sendPart reports whether the message reached somebody in spite of an error.
func (s Settings) sendPart(ctx context.Context, c Channel, m message) (reached bool, err error) {
	ctx, cancel := context.WithTimeout(ctx, sendTimeout)
	defer cancel()
	switch c {
	case ByEmail:
		if reached, err = sendMail(ctx, s.Email, m); err != nil && ctx.Err() != nil {
			err = errors.New(s.Email.Server + ": no answer within " + sendTimeout.String() + "; check the port and email.tls")
		}
	case ByCommand:
		err = userprog.Run(ctx, s.Command, sendTimeout, func(cmd *exec.Cmd) {
			cmd.Stdin = bytes.NewReader(append(m.json(), '\n'))
			cmd.Env = append(cmd.Environ(), "HOLDFAST_CLUSTER="+m.subject, "HOLDFAST_SEVERITY="+string(m.severity()), "HOLDFAST_TITLE="+m.title(), "HOLDFAST_TEXT="+m.plain())
		})
	case ByPing:
		err = ping(ctx, s.Ping)
	case ByWebhook:
		err = postWebhook(ctx, s.Webhook, s.format(), m)
	}
	return reached, err
}
