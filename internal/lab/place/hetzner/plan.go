package hetzner

import (
	"context"
	"errors"
	"fmt"
	"math"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/hetznercloud/hcloud-go/v2/hcloud"
	"github.com/hetznercloud/hcloud-go/v2/hcloud/schema"

	"github.com/holdfast-db/holdfast/internal/infra/remote"
	"github.com/holdfast-db/holdfast/internal/lab/place"
)

const (
	maxServers  = 10 // of a spread placement group
	minVolumeGB = 10
	maxVolumeGB = 10240
	systemGB    = 5 // of a local disk, for the image and packages

	// overhead is the estimated time to open and close a site.
	overhead = 15 * time.Minute
)

// plan is what a run rents.
type plan struct {
	location   *hcloud.Location
	serverType *hcloud.ServerType
	image      *hcloud.Image

	servers      int // the last is the client host
	fixedVolumes int // one on each of the first servers
	movable      bool
	volumeGB     int

	currency                          string
	serverPrice, ipPrice, volumePrice float64 // of one for an hour, with VAT
}

// plan checks the study against the project's offer and prices it. It only reads.
func (p *provider) plan(ctx context.Context, needs place.Needs) (*plan, error) {
	dataGB := int(math.Ceil(1.2 * float64(needs.HostSpace) / 1e9)) // with file system overhead
	pl := &plan{servers: needs.Hosts() + 1, volumeGB: p.config.VolumeGB}
	if pl.volumeGB == 0 {
		pl.volumeGB = min(max(dataGB, minVolumeGB), maxVolumeGB)
	}
	usesLocalDisk := false
	for _, specs := range needs.Deployments {
		for i, s := range specs {
			switch {
			case s.Volume == place.Network && s.Disk != "" && i > 0:
				return nil, errors.New("only one host of a setup can have `volume: network` here; remove the key, and `disk: cloud-volume` gives each host a volume")
			case s.Volume == place.Network:
				pl.movable = true
			case s.Disk == place.VolumeDisk:
				pl.fixedVolumes = max(pl.fixedVolumes, i+1)
			case s.Disk != "":
				usesLocalDisk = true
			}
		}
	}
	for _, step := range []func(context.Context, *plan) error{p.findLocation, p.findServerType, p.findImage, p.findPrices} {
		if err := p.client.impatient().retry(ctx, func() error { return step(ctx, pl) }); err != nil {
			return nil, fmt.Errorf("plan the run at Hetzner Cloud: %w", err)
		}
	}
	switch {
	case pl.volumes() > 0 && dataGB > pl.volumeGB:
		return nil, fmt.Errorf("the study needs volumes of %d GB, not %d: raise hetzner.volume_gb or use less data", dataGB, pl.volumeGB)
	case usesLocalDisk && dataGB+systemGB > pl.serverType.Disk:
		return nil, fmt.Errorf("the study needs %d GB of local disk and %s has %d: choose a larger --server-type", dataGB+systemGB, pl.serverType.Name, pl.serverType.Disk)
	}
	arch := strings.NewReplacer("x86", "amd64", "arm", "arm64").Replace(string(pl.serverType.Architecture))
	if err := remote.CheckBinary(p.binary, arch); err != nil {
		return nil, fmt.Errorf("server type %s: %w; set `binary:` in the study to a linux/%s build of holdfast, or choose another --server-type", pl.serverType.Name, err, arch)
	}
	return pl, nil
}

func (p *provider) findLocation(ctx context.Context, pl *plan) error {
	all, err := p.client.api.Location.All(ctx)
	if err != nil {
		return err
	}
	var names []string
	for _, l := range all {
		if l.Name == p.config.Location {
			pl.location = l
			return nil
		}
		names = append(names, l.Name)
	}
	return fmt.Errorf("there is no location %q: set --location to one of %s", p.config.Location, strings.Join(names, ", "))
}

func (p *provider) findServerType(ctx context.Context, pl *plan) error {
	all, err := p.client.api.ServerType.All(ctx)
	if err != nil {
		return err
	}
	problem := "does not exist"
	var types, locations []string
	for _, t := range all {
		wanted := t.Name == p.config.ServerType
		if wanted {
			problem = "is sold out or not offered in " + pl.location.Name
		}
		for _, l := range t.Locations {
			switch here := l.Location.Name == pl.location.Name; {
			case !l.Available:
			case wanted && here:
				pl.serverType = t
				return nil
			case wanted:
				locations = append(locations, l.Location.Name)
			case here:
				types = append(types, t.Name)
			}
		}
	}
	if len(locations) > 0 {
		problem += "; it is available with --location " + strings.Join(locations, ", ")
	}
	if len(types) > 0 {
		problem += "; " + pl.location.Name + " has --server-type " + strings.Join(types, ", ")
	}
	return fmt.Errorf("server type %q %s", p.config.ServerType, problem)
}

func (p *provider) findImage(ctx context.Context, pl *plan) (err error) {
	if pl.image, _, err = p.client.api.Image.GetByNameAndArchitecture(ctx, p.config.Image, pl.serverType.Architecture); err != nil {
		return err
	}
	if pl.image == nil || !slices.Contains([]string{"debian", "ubuntu"}, pl.image.OSFlavor) {
		return fmt.Errorf("there is no Debian or Ubuntu image %q for %s: set --image to one from `hcloud image list`", p.config.Image, pl.serverType.Name)
	}
	return nil
}

func (p *provider) findPrices(ctx context.Context, pl *plan) error {
	// Pricing.Get panics if the list has more kinds of primary IP than of floating IP.
	var reply schema.PricingGetResponse
	if _, err := p.client.request(ctx, http.MethodGet, "/pricing", &reply); err != nil {
		return err
	}
	list := reply.Pricing
	var hourly, monthly, ip string
	for _, price := range pl.serverType.Pricings {
		if price.Location.Name == pl.location.Name {
			hourly, monthly = price.Hourly.Gross, price.Monthly.Gross
		}
	}
	for _, kind := range list.PrimaryIPs {
		for _, price := range kind.Prices {
			if kind.Type == string(hcloud.PrimaryIPTypeIPv4) && price.Location == pl.location.Name {
				ip = price.PriceHourly.Gross
			}
		}
	}
	pl.currency, pl.serverPrice, pl.ipPrice = list.Currency, amount(hourly), amount(ip)
	// The list has only a monthly price for volumes. Prorate it as it does a server's.
	pl.volumePrice = float64(pl.volumeGB) * amount(list.Volume.PricePerGBPerMonth.Gross) * pl.serverPrice / amount(monthly)
	if sum := pl.serverPrice + pl.ipPrice + pl.volumePrice; math.IsNaN(sum) || math.IsInf(sum, 0) {
		return fmt.Errorf("the price list is incomplete for %s in %s, so the cost is unknown; %s", pl.serverType.Name, pl.location.Name, tryElsewhere)
	}
	return nil
}

// amount returns NaN for anything but a price, so that a missing one never counts as free.
func amount(text string) float64 {
	if v, err := strconv.ParseFloat(text, 64); err == nil && v >= 0 {
		return v
	}
	return math.NaN()
}

func (pl *plan) volumes() int {
	if pl.movable {
		return pl.fixedVolumes + 1
	}
	return pl.fixedVolumes
}

func billedHours(d time.Duration) float64 { return max(1, math.Ceil(d.Hours())) }

// cost is the price of keeping everything for d. Stopped servers are billed too.
func (pl *plan) cost(d time.Duration) place.Money {
	hourly := float64(pl.servers)*(pl.serverPrice+pl.ipPrice) + float64(pl.volumes())*pl.volumePrice
	// Rounding up to a cent makes the printed quote a valid --max-cost.
	return place.Money{Amount: math.Ceil(100*hourly*billedHours(d)-1e-9) / 100, Currency: pl.currency}
}

func (pl *plan) quote(d time.Duration) place.Quote {
	d += d/4 + overhead // the plan does not count real boots and API calls
	q := place.Quote{Total: pl.cost(d)}
	add := func(n int, what string, price float64) {
		if n > 0 {
			q.Resources = append(q.Resources, fmt.Sprintf("%d × %s: %.4f %s an hour each", n, what, price, pl.currency))
		}
	}
	t := pl.serverType
	add(pl.servers, fmt.Sprintf("server %s (%d vCPUs, %g GB, %s) in %s", t.Name, t.Cores, t.Memory, pl.image.Name, pl.location.Name), pl.serverPrice)
	add(pl.servers, "IPv4 address", pl.ipPrice)
	add(pl.volumes(), fmt.Sprintf("volume of %d GB", pl.volumeGB), pl.volumePrice)
	q.Resources = append(q.Resources, "spread placement group, private network, firewall, ssh key: free",
		fmt.Sprintf("billed for %.0f h with VAT; a started hour counts in full", billedHours(d)))
	return q
}
