package cluster

// ProxyCredential lets proxies watch the cluster. The core only carries it along.
type ProxyCredential struct {
	Name      string   `json:"Name"`
	TokenHash string   `json:"TokenHash"`
	Roles     []string `json:"Roles,omitempty"` // whose verifiers a pooler gets; empty: all ordinary roles
}
