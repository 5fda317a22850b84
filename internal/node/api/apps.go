package api

import "github.com/holdfast-db/holdfast/internal/postgres/apps"

// AppsOp is an operation on applications' databases and roles.
type AppsOp string

// The operations, with the fields of AppsRequest that they use.
const (
	AppsList           AppsOp = "list"            // Sizes
	AppsCreateDatabase AppsOp = "create-database" // Database
	AppsDropDatabase   AppsOp = "drop-database"   // Name and OID
	AppsCreateRole     AppsOp = "create-role"     // Role
	AppsDropRole       AppsOp = "drop-role"       // Name
	AppsRotate         AppsOp = "rotate"          // Name and Verifier
	AppsEndLogin       AppsOp = "end-login"       // Name and Cancel
)

// AppsRequest is the argument of OpApps. It never holds a password.
type AppsRequest struct {
	Op       AppsOp           `json:"op"`
	Database apps.NewDatabase `json:"database,omitzero"`
	Role     apps.NewRole     `json:"role,omitzero"`
	Name     string           `json:"name,omitempty"`
	OID      int64            `json:"oid,omitempty"`
	Verifier string           `json:"verifier,omitempty"`
	Cancel   bool             `json:"cancel,omitempty"`
	Sizes    bool             `json:"sizes,omitempty"`
}

// AppsReply is the outcome of an AppsRequest.
type AppsReply struct {
	Refused string       `json:"refused,omitempty"` // why it was not carried out
	Result  apps.Result  `json:"result,omitzero"`
	Catalog apps.Catalog `json:"catalog,omitzero"`
}
