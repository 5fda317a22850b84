package maintenance

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/admin"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// upgradeRequestTimeout bounds the checks, which grow with the number of databases.
const upgradeRequestTimeout = time.Hour

// upgradeStall is how long the command waits for an agent or a member that makes no progress.
const upgradeStall = 2 * time.Minute

// agentRestart is how long an agent may be silent without a remark. It restarts to change versions.
const agentRestart = 15 * time.Second

var errRolledBack = errors.New("the upgrade was rolled back")

// Upgrade is the client's side of a major upgrade. The agents carry it out.
type Upgrade struct {
	Agent    admin.Client
	Progress io.Writer
}

// Ask sends one request. Problems that a check finds are in the reply.
func (u Upgrade) Ask(ctx context.Context, q api.UpgradeRequest) (r api.UpgradeReply, err error) {
	u.Agent.CommandTimeout = upgradeRequestTimeout
	switch err := u.Agent.Call(ctx, http.MethodPost, api.PathUpgrade, q, &r); {
	case err != nil:
		return r, err
	case r.Unknown:
		return r, errors.New(r.Error)
	case r.Error != "":
		return r, &admin.RefusedError{Reason: r.Error}
	}
	return r, nil
}

// Abort rolls the upgrade back, and waits until the old version accepts writes.
func (u Upgrade) Abort(ctx context.Context) (api.Status, error) {
	s, err := u.Agent.Status(ctx)
	if err != nil {
		return s, err
	}
	_, err = u.Ask(ctx, api.UpgradeRequest{Op: api.UpgradeAbort})
	if _, refused := errors.AsType[*admin.RefusedError](err); refused || !s.Upgrade.Active() { // otherwise the rollback may have restarted the agent
		return s, cmp.Or(err, errors.New("no upgrade was in progress"))
	}
	if s, err = u.Follow(ctx, s.Upgrade.Since); errors.Is(err, errRolledBack) {
		return s, nil
	}
	return s, cmp.Or(err, errors.New("it was too late for a rollback: the upgrade has finished"))
}

// Follow waits until the upgrade that began at version since, or later, has ended and the
// cluster is healthy again.
func (u Upgrade) Follow(ctx context.Context, since uint64) (api.Status, error) {
	var told, detail string
	answeredAt := time.Now()
	for changedAt, toldAt := time.Now(), time.Now(); wait.Sleep(ctx, pollInterval); {
		s, err := u.Agent.Status(ctx)
		if err == nil {
			answeredAt = time.Now()
		} else if time.Since(answeredAt) < agentRestart {
			continue
		}
		step, now, busy := told, detail, false
		if err == nil && s.Upgrade != nil && s.Upgrade.Since >= since {
			if step, now, busy = upgradeStep(s); step == "" {
				return s, upgradeOutcome(s)
			}
		} else if err != nil {
			now = err.Error()
		}
		if step != told {
			fmt.Fprintf(u.Progress, "  %s\n", step)
		}
		if step != told || busy {
			changedAt = time.Now()
		}
		told, detail = step, now
		if detail != "" && time.Since(toldAt) > 10*time.Second {
			fmt.Fprintf(u.Progress, "    %s\n", detail)
			toldAt = time.Now()
		}
		if time.Since(changedAt) > upgradeStall {
			return s, fmt.Errorf("still %s (%s): see `holdfast status`, then run the command again", told, detail)
		}
	}
	return api.Status{}, ctx.Err()
}

// upgradeStep says what remains, or returns "". busy means that it may take long.
func upgradeStep(s api.Status) (step, detail string, busy bool) {
	u := s.Upgrade
	busy = slices.ContainsFunc(s.Members, func(m api.Member) bool { return m.Copying != nil }) || s.Archive.Job != nil
	if len(s.Waiting) > 1 || len(s.Waiting) == 1 && !u.Active() { // otherwise it repeats the step
		detail = s.Waiting[len(s.Waiting)-1]
	}
	unhealthy := checkHealth(s, 0)
	switch {
	case u.Active():
		return u.Activity(), detail, busy || s.Majority() && (u.Phase == cluster.UpgradeStopping || u.Phase == cluster.UpgradeConverting || u.Phase == cluster.UpgradeAnalyzing && s.Open)
	case u.Phase == cluster.UpgradeRolledBack && s.Open:
	case u.Phase == cluster.UpgradeRolledBack:
		return fmt.Sprintf("starting PostgreSQL %d again", u.From), detail, false
	case unhealthy != nil:
		return "upgrading the other standbys", unhealthy.Error(), busy
	case s.Archive.URL != "" && (s.Archive.Backups == 0 || s.Archive.Unrestorable != "" || s.Archive.Error != ""):
		return "taking the first backup in " + s.Archive.URL, s.Archive.Error + s.Archive.Unrestorable, busy
	}
	return "", "", false
}

func upgradeOutcome(s api.Status) error {
	if u := s.Upgrade; u.Phase == cluster.UpgradeRolledBack {
		return fmt.Errorf("%w, and %s accepts writes on PostgreSQL %d. The reason: %s", errRolledBack, s.Primary, u.From, u.Reason)
	}
	return nil
}
