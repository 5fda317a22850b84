package node

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/infra/pki"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/transport"
)

// rotator carries out this member's steps of `holdfast cert rotate`. provision/rotate orders them.
type rotator struct {
	*agent
	identity *pki.LiveIdentity
	mux      *transport.Mux
}

func (r rotator) serve(ctx context.Context, q api.RotateRequest) api.RotateReply {
	ended, err := r.step(ctx, q)
	issuer, _ := r.identity.Generations()
	out := api.RotateReply{Member: r.OwnHost().Identity, Members: r.Roster.Current(), CA: r.identity.CAPEM(), Issuer: string(issuer),
		Tokens: r.obs.Latest().ClusterState.Proxies, Ended: ended}
	if err != nil {
		out.Error = err.Error()
	}
	return out
}

func (r rotator) step(ctx context.Context, q api.RotateRequest) (ended bool, err error) {
	if r.Options.Platform != nil {
		return false, errors.New("on Kubernetes, the chart's Secret holds the CA, so this command cannot replace it")
	}
	switch q.Step {
	case api.RotateInspect:
		return false, nil
	case api.RotateAddTokens, api.RotateRevokeTokens:
		_, err := r.proxies.update(ctx, func(all []cluster.ProxyCredential) ([]cluster.ProxyCredential, error) {
			return rotateTokens(all, q), nil
		})
		return false, err
	case api.RotateEndSession:
		if r.inst == nil {
			return false, nil
		}
		return r.inst.EndOldReplicationSession(ctx)
	case api.RotateTrust:
		err = r.identity.Trust(q.CA)
	case api.RotateSwitch:
		err = r.identity.Switch(pki.KeyPair{CertPEM: q.Cert, KeyPEM: q.Key})
	case api.RotateDistrust:
		err = r.identity.Distrust(q.CA)
	default:
		err = fmt.Errorf("unknown step %q: run the same version of holdfast on both machines", q.Step)
	}
	if err != nil {
		return false, err
	}
	if q.Step == api.RotateDistrust {
		r.mux.CloseAccepted()
	}
	r.Log.Info("certificate rotation", "step", q.Step)
	defer r.proxies.hub.Changed() // the pools verify Postgres with its replication CAs
	return false, r.host.certs.Apply()
}

// rotateTokens gives each credential its new token beside the old one, or leaves only the new ones.
// A credential that was revoked meanwhile stays revoked.
func rotateTokens(all []cluster.ProxyCredential, q api.RotateRequest) (out []cluster.ProxyCredential) {
	has := func(list []cluster.ProxyCredential, c cluster.ProxyCredential) bool {
		return slices.ContainsFunc(list, func(other cluster.ProxyCredential) bool { return other.TokenHash == c.TokenHash })
	}
	if q.Step == api.RotateRevokeTokens {
		return slices.DeleteFunc(slices.Clone(all), func(c cluster.ProxyCredential) bool { return !has(q.Tokens, c) })
	}
	out = slices.Clone(all)
	for _, next := range q.Tokens {
		if i := slices.IndexFunc(all, func(c cluster.ProxyCredential) bool { return c.Name == next.Name }); i >= 0 && !has(out, next) {
			next.Roles = all[i].Roles
			out = append(out, next)
		}
	}
	return out
}
