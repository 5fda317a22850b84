package kubetest

import (
	"path/filepath"
	"sync"
)

// Image is a build of the repository's Dockerfile by scripts/kubernetes/build-images.
type Image string

// The images for the Helm chart. All but Proxy have PostgreSQL 15.
const (
	Postgres  Image = "postgres"
	TwoMajors Image = "two-majors" // with PostgreSQL 18 too
	PostGIS   Image = "postgis"
	Proxy     Image = "proxy" // only holdfast
)

var loadingImage sync.Mutex

// HoldfastImage loads an image on every node and returns its REPOSITORY:TAG.
func (c *Cluster) HoldfastImage(image Image) string {
	c.t.Helper()
	loadingImage.Lock()
	defer loadingImage.Unlock()
	return c.Run(filepath.Join(filepath.Dir(c.Script), "holdfast-image"), string(image))
}
