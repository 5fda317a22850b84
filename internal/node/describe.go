package node

import (
	"github.com/holdfast-db/holdfast/internal/node/description"
)

// describe returns the cluster's description for the archive.
func (a *agent) describe() []byte {
	c := *a.reload.config()
	c.Members = a.Roster.Members()
	for i, m := range c.Members {
		if m.Name == c.Node { // a pod's address shows which client rules name the pods' network
			c.Members[i].Address = a.Platform().Resolve(m.Address)
		}
	}
	d := description.OfCluster(c, a.obs.Latest().ClusterState)
	d.Major, d.Extensions = a.inst.Major(), a.collations.Extensions()
	return d.Encode()
}
