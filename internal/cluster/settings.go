package cluster

// Settings is the cluster-wide Postgres configuration. The core only carries it along.
type Settings struct {
	Revision uint64            `json:"Revision"` // grows with every change
	Values   map[string]string `json:"Values,omitempty"`
	HBA      []string          `json:"HBA,omitempty"`
}
