package config

import (
	"errors"
	"fmt"
	"time"
)

// Prices is the monthly price list of `holdfast advise`.
type Prices struct {
	Provider    string        `yaml:"provider" json:"provider"`
	Date        string        `yaml:"date" json:"date"` // YYYY-MM-DD
	Currency    string        `yaml:"currency" json:"currency"`
	Servers     []ServerPrice `yaml:"servers" json:"servers"`
	VolumePerGB float64       `yaml:"volume_per_gb" json:"volume_per_gb"`
	VolumeMaxGB float64       `yaml:"volume_max_gb" json:"volume_max_gb,omitempty"` // 0 is no limit
	BucketPerGB float64       `yaml:"bucket_per_gb" json:"bucket_per_gb"`
	BucketMin   float64       `yaml:"bucket_minimum" json:"bucket_minimum"`
	PutPer1000  float64       `yaml:"put_per_1000" json:"put_per_1000"` // PUT and LIST requests
	GetPer1000  float64       `yaml:"get_per_1000" json:"get_per_1000"`
}

// ServerPrice is one server type.
type ServerPrice struct {
	Name    string  `yaml:"name" json:"name"`
	DiskGB  float64 `yaml:"disk_gb" json:"disk_gb"`
	Monthly float64 `yaml:"monthly" json:"monthly"`
}

// ParsePrices reads a price list. file appears in errors only.
func ParsePrices(file string, data []byte) (*Prices, error) {
	var p Prices
	src, err := decodeFile(file, data, &p, "the price list is empty; start from `holdfast advise --print-prices`")
	if err != nil {
		return nil, err
	}
	if err := p.validate(src); err != nil {
		return nil, src.locate(err)
	}
	return &p, nil
}

func (p *Prices) validate(src *source) error {
	type number struct {
		path  string
		value float64
	}
	required := []string{"provider", "date", "currency", "servers", "volume_per_gb", "bucket_per_gb"}
	numbers := []number{{"volume_per_gb", p.VolumePerGB}, {"volume_max_gb", p.VolumeMaxGB}, {"bucket_per_gb", p.BucketPerGB}, {"bucket_minimum", p.BucketMin},
		{"put_per_1000", p.PutPer1000}, {"get_per_1000", p.GetPer1000}}
	for i, s := range p.Servers {
		path := item("servers", i)
		required = append(required, join(path, "name"), join(path, "disk_gb"), join(path, "monthly"))
		numbers = append(numbers, number{join(path, "disk_gb"), s.DiskGB}, number{join(path, "monthly"), s.Monthly})
	}
	for _, path := range required {
		if !src.has(path) || path == "servers" && len(p.Servers) == 0 {
			return at(path, errors.New("missing; `holdfast advise --print-prices` shows a complete list"))
		}
	}
	for _, n := range numbers {
		if n.value < 0 || n.value > 1e9 {
			return at(n.path, errors.New("use a number from 0 to 1000000000"))
		}
	}
	if _, err := time.Parse(time.DateOnly, p.Date); err != nil {
		return at("date", fmt.Errorf("invalid date %q; use YYYY-MM-DD", clip(p.Date)))
	}
	return nil
}
