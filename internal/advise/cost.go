package advise

import (
	"cmp"
	_ "embed"
	"fmt"
	"math"
	"slices"

	"github.com/holdfast-db/holdfast/internal/config"
)

// DefaultPrices is the built-in price list, in the format of config.ParsePrices.
//
//go:embed prices.yaml
var DefaultPrices string

const (
	horizonMonths = 12  // storage must last this long
	systemGB      = 10  // of a local disk
	fillLimit     = 0.8 // the rest is for WAL, temporary files and bloat
	minVolumeGB   = 10
	backupCopies  = 3 // the bucket's size in databases
	secondsAMonth = 30 * 24 * 3600

	// Amazon S3 Standard in us-east-1, in USD for 1,000 requests.
	awsPut, awsGet = 0.005, 0.0004
)

// perSecond counts a setup's requests to the bucket while clients write. A LIST costs as much as a PUT.
type perSecond struct{ puts, gets float64 }

// Cost is predicted from the price list and the data's size and growth.
type Cost struct {
	Source     Source  `json:"source"`
	Servers    int     `json:"servers"`
	ServerType string  `json:"server_type"`
	Monthly    float64 `json:"monthly"`
	// Puts and Gets are the bucket's requests in a month of constant writing. Requests is their part of Monthly.
	Puts     float64 `json:"puts_per_month"`
	Gets     float64 `json:"gets_per_month"`
	Requests float64 `json:"requests_monthly"`
	// MonthsUntilFull is absent for a volume, which can grow, and without growth.
	MonthsUntilFull *float64 `json:"months_until_full,omitempty"`

	capacityGB float64
}

func (c Cost) text() string { return fmt.Sprintf("%.0f", c.Monthly) }

func (c Cost) requestsAt(put, get float64) float64 {
	return math.Round((c.Puts*put+c.Gets*get)/10) / 100
}

func (n Needs) plannedGB() float64 { return n.SizeGB + horizonMonths*n.GrowthGB }

func (n Needs) volumeGB() float64 { return max(math.Ceil(n.plannedGB()/fillLimit), minVolumeGB) }

func usableGB(s config.ServerPrice) float64 { return max(s.DiskGB-systemGB, 0) * fillLimit }

func costOf(s setup, n Needs, p *config.Prices) Cost {
	servers := slices.SortedStableFunc(slices.Values(p.Servers), func(a, b config.ServerPrice) int { return cmp.Compare(a.Monthly, b.Monthly) })
	cheapest := servers[0]
	c := Cost{Source: Predicted, Servers: s.servers, ServerType: cheapest.Name}
	c.Puts, c.Gets = math.Round(s.requests.puts*secondsAMonth), math.Round(s.requests.gets*secondsAMonth)
	c.Requests = c.requestsAt(p.PutPer1000, p.GetPer1000)
	c.Monthly = c.Requests + float64(s.servers)*cheapest.Monthly + max(p.BucketMin, backupCopies*n.plannedGB()*p.BucketPerGB)
	if s.disk == Volume {
		c.Monthly += float64(s.copies) * n.volumeGB() * p.VolumePerGB
		c.capacityGB = cmp.Or(p.VolumeMaxGB, math.Inf(1)) * fillLimit
	} else {
		chosen := slices.MaxFunc(servers, func(a, b config.ServerPrice) int { return cmp.Compare(a.DiskGB, b.DiskGB) })
		if i := slices.IndexFunc(servers, func(s config.ServerPrice) bool { return usableGB(s) >= n.plannedGB() }); i >= 0 {
			chosen = servers[i]
		}
		c.ServerType, c.capacityGB = chosen.Name, usableGB(chosen)
		c.Monthly += float64(s.copies) * (chosen.Monthly - cheapest.Monthly)
		if free := c.capacityGB - n.SizeGB; free <= 0 {
			c.MonthsUntilFull = new(0.0)
		} else if n.GrowthGB > 0 {
			c.MonthsUntilFull = new(math.Floor(free / n.GrowthGB))
		}
	}
	c.Monthly = math.Round(100*c.Monthly) / 100
	return c
}
