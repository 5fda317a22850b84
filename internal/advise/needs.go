package advise

// Engine is a database engine.
type Engine string

// The engines that have setups.
const (
	Postgres Engine = "postgres"
	SQLite   Engine = "sqlite"
)

// Needs are the user's requirements and circumstances. A nil limit is no limit.
type Needs struct {
	Engine            Engine   `json:"engine"`
	MaxLossMs         *float64 `json:"max_loss_ms,omitempty"` // when a host fails
	MaxSiteLossMs     *float64 `json:"max_site_loss_ms,omitempty"`
	MaxDowntimeMs     *float64 `json:"max_downtime_ms,omitempty"` // when a host fails
	MaxCommitMs       *float64 `json:"max_commit_ms,omitempty"`
	ResponseMs        float64  `json:"response_ms"` // until a person starts a manual recovery
	SizeGB            float64  `json:"size_gb"`
	GrowthGB          float64  `json:"growth_gb_per_month"`
	Kubernetes        bool     `json:"kubernetes"`
	OnlineMaintenance bool     `json:"online_maintenance"`
	AppCanChange      bool     `json:"app_can_change"`
	HasDRBD           bool     `json:"has_drbd"`
	Databases         uint     `json:"databases,omitempty"` // 0 if not given
	Without           []string `json:"without,omitempty"`   // setups or software
}

const (
	second = 1000.0
	minute = 60 * second
	hour   = 60 * minute
)

// WithDefaults sets the size and the limits to no loss and automatic failover. SQLite may lose a second
// and, outside Kubernetes, wait for a person.
func (n Needs) WithDefaults() Needs {
	n.MaxLossMs, n.MaxDowntimeMs, n.ResponseMs, n.SizeGB = new(0.0), new(2*minute), 15*minute, 10
	if n.Engine == SQLite {
		n.MaxLossMs, n.SizeGB = new(second), 1
		if !n.Kubernetes {
			n.MaxDowntimeMs = new(hour)
		}
	}
	return n
}
