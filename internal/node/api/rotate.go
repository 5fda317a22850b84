package api

import "github.com/holdfast-db/holdfast/internal/cluster"

// PathRotate takes a RotateRequest on the admin socket.
const PathRotate = "/rotate"

// RotateStep is one idempotent step of `holdfast cert rotate`.
type RotateStep string

// The steps, in their order.
const (
	RotateInspect      RotateStep = "inspect"
	RotateTrust        RotateStep = "trust"      // accept CA too
	RotateAddTokens    RotateStep = "add-tokens" // on one member
	RotateSwitch       RotateStep = "switch"     // present Cert
	RotateDistrust     RotateStep = "distrust"   // accept only CA, and close the connections to the agent
	RotateEndSession   RotateStep = "end-session"
	RotateRevokeTokens RotateStep = "revoke-tokens" // all but Tokens, on one member
)

// RotateRequest asks the local agent for one step.
type RotateRequest struct {
	Step   RotateStep                `json:"step"`
	CA     []byte                    `json:"ca,omitempty"` // the new ca.crt
	Cert   []byte                    `json:"certificate,omitempty"`
	Key    []byte                    `json:"key,omitempty"`
	Tokens []cluster.ProxyCredential `json:"tokens,omitempty"`
}

// RotateReply describes a member after a step.
type RotateReply struct {
	Error string `json:"error,omitempty"`

	Member  cluster.Identity          `json:"member"`
	Members cluster.Membership        `json:"members"`
	CA      []byte                    `json:"ca"`
	Issuer  string                    `json:"issuer"` // the pki.Generation of its certificate
	Tokens  []cluster.ProxyCredential `json:"tokens,omitempty"`
	// Ended means that RotateEndSession has found a replication session with an old credential. There may be more.
	Ended bool `json:"ended,omitempty"`
}
