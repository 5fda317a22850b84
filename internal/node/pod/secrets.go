package pod

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"path/filepath"
	"reflect"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/node/instance/databases"
	"github.com/holdfast-db/holdfast/internal/node/orchestrator"
	"github.com/holdfast-db/holdfast/internal/sys/fileops"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// initSQLRetry keeps a wrong statement from flooding the log.
const initSQLRetry = 10 * time.Second

// maintainApp applies the application's Secret once in each term, and whenever it changes.
func (p *platform) maintainApp(ctx context.Context, agent orchestrator.Control) {
	var applied databases.App
	var appliedIn orchestrator.Term
	for pause := time.Second; wait.Sleep(ctx, pause); {
		var inForce *string
		problem := ""
		pause = time.Second
		if lead := agent.Leadership(); lead.Open {
			app, err := p.readApp()
			if err == nil && (!reflect.DeepEqual(app, applied) || lead.Term != appliedIn) {
				err = agent.EnsureApp(ctx, app)
			}
			switch {
			case errors.Is(err, databases.ErrInitSQL):
				problem, pause = err.Error()+"; correct postgres.initSQL and run `helm upgrade`", initSQLRetry
			case errors.Is(err, databases.ErrExtensions): // the application may not need them yet
				problem, pause, inForce = err.Error()+"; correct app.extensions or the image", initSQLRetry, &app.Password
				p.appReady.Store(true)
			case err != nil:
				problem = "cannot set up the application's role and database: " + err.Error()
			default:
				applied, appliedIn, inForce = app, lead.Term, &app.Password
				p.appReady.Store(true)
			}
		}
		p.passwordInForce.Store(inForce)
		agent.Alarms().Set(alarm.AppRole, problem)
	}
}

func (p *platform) readApp() (databases.App, error) {
	app := databases.App{User: p.AppUser, Database: p.AppDatabase, Locale: p.AppLocale, Extensions: p.AppExtensions}
	text, err := fileops.ReadLimited(p.AppPasswordFile, fileops.SmallFileLimit)
	if err != nil {
		return app, err
	}
	app.Password = strings.TrimRight(string(text), "\r\n")
	if app.Password == "" {
		return app, errors.New("the password in the application's Secret is empty")
	}
	if p.InitSQL == "" {
		return app, nil
	}
	text, err = fileops.ReadLimited(p.InitSQL, fileops.SmallFileLimit) // a ConfigMap holds no more
	if err == nil {
		err = json.Unmarshal(text, &app.InitSQL)
	}
	if err != nil {
		return app, fmt.Errorf("read postgres.initSQL: %w", err)
	}
	return app, nil
}

var _ orchestrator.WithProxies = (*platform)(nil)

// ProxyToken implements orchestrator.WithProxies. The kubelet keeps the file current, on tmpfs.
func (p *platform) ProxyToken() string {
	text, _ := fileops.ReadLimited(filepath.Join(p.CADir, "proxy-token"), fileops.SmallFileLimit) // an earlier chart has none
	if token := strings.TrimSpace(string(text)); len(token) >= 16 {
		return token
	}
	return ""
}

// reloadSecrets reloads the agent when the kubelet replaces a certificate or credentials file.
func (p *platform) reloadSecrets(ctx context.Context, agent orchestrator.Control) {
	read := func() (all []byte) {
		tls, archive := p.config.Postgres.TLS, p.config.Archive
		for _, path := range []string{tls.Cert, tls.CA, archive.CredentialsFile, archive.CAFile} {
			text, _ := fileops.ReadLimited(path, fileops.SmallFileLimit) // the reload reports errors
			all = append(all, text...)
		}
		return all
	}
	for loaded := read(); wait.Sleep(ctx, 10*time.Second); {
		now := read()
		if bytes.Equal(now, loaded) {
			continue
		}
		if err := agent.Reload(ctx); err != nil {
			p.Log.Warn("cannot apply a changed Secret", "error", err)
			continue
		}
		loaded = now
	}
}
