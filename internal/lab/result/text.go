package result

import (
	"math"
	"strconv"
	"strings"
)

// DiskLabel names a group's disk, with any unusual volume, crash model or archiving.
func DiskLabel(params map[string]any) string {
	label := ParamText(params["disk"])
	if v := ParamText(params["volume"]); v == "instance" {
		label += ", wiped with the host"
	} else if v != "" && v != "host-bound" {
		label += ", " + v
	}
	if c := ParamText(params["crash"]); c != "" && c != "lose-all" {
		label += ", " + strings.ReplaceAll(c, "-", " ")
	}
	if f, ok := Number(params["flush_times"]); ok && f != 1 {
		label += ", flush × " + strconv.FormatFloat(f, 'f', -1, 64)
	}
	if params["archive"] == true {
		label += ", archiving"
	}
	if twin, ok := params["twin"].(bool); ok && twin {
		label += ", A/A twin"
	}
	return label
}

// On names a setup and its disk: "pg-any1 on local-nvme".
func On(setup string, params map[string]any) string {
	disk := DiskLabel(params)
	switch {
	case disk == "" && setup == "":
		return "this machine"
	case disk == "":
		return setup
	case setup == "" || setup == "disk":
		return disk
	}
	return setup + " on " + disk
}

// usualMode is the default load mode, which labels omit.
const usualMode = "closed-loop"

// Conditions describes the parameters beyond setup and disk: "1 client",
// "standbys cut off 1.5 s before". It may be "".
func Conditions(params map[string]any) string {
	var parts []string
	if n, ok := Number(params["clients"]); ok {
		parts = append(parts, plural(int(n), "client", "clients"))
	}
	if name := ParamText(params["script"]); name != "" {
		parts = append(parts, "script "+name)
	}
	if n, ok := Number(params["lag_ms"]); ok && n > 0 {
		parts = append(parts, "standbys cut off "+Duration(n)+" before")
	}
	parts = append(parts, faultConditions(params)...)
	if n, ok := Number(params["interval_ms"]); ok && n > 0 {
		parts = append(parts, "interval "+Duration(n))
	}
	if n, ok := Number(params["size_mb"]); ok {
		parts = append(parts, Count(n)+" MB")
	}
	if n, ok := Number(params["bucket_ms"]); ok {
		parts = append(parts, "bucket at a simulated "+Duration(n))
	}
	for _, k := range []string{"mode", "pattern", "call"} {
		if t := ParamText(params[k]); t != "" && t != usualMode {
			parts = append(parts, t)
		}
	}
	if d, ok := params["direct"].(bool); ok && d {
		parts = append(parts, "direct")
	}
	return strings.Join(parts, ", ")
}

// faultConditions describes the parameters of a fault.
func faultConditions(params map[string]any) []string {
	var parts []string
	if n, ok := Number(params["standbys"]); ok {
		parts = append(parts, plural(int(n), "standby", "standbys"))
	}
	switch ParamText(params["ways"]) {
	case "both":
		parts = append(parts, "both ways")
	case "from-primary":
		parts = append(parts, "from the primary only")
	case "to-primary":
		parts = append(parts, "to the primary only")
	}
	switch ParamText(params["target"]) {
	case "agent":
		parts = append(parts, "agent only")
	case "standby":
		parts = append(parts, "a standby")
	case "bucket":
		parts = append(parts, "from the bucket only")
	case "postgres":
		parts = append(parts, "Postgres only")
	case "successor":
		parts = append(parts, "the new primary after the failover")
	}
	if p, ok := params["promote"].(bool); ok && p {
		parts = append(parts, "a standby promoted during it")
	}
	switch ParamText(params["order"]) {
	case "stalest-first":
		parts = append(parts, "most lagged host restarted first")
	case "seeded":
		parts = append(parts, "hosts restarted in random order")
	}
	if n, ok := Number(params["repeat_in_load"]); ok && n > 1 {
		parts = append(parts, ParamText(params["repeat_in_load"])+" per repetition")
	}
	return parts
}

// FaultNoun returns a fault's readable name, in singular and plural.
func FaultNoun(fault, experiment string) (one, many string) {
	switch fault {
	case "host-power":
		return "power cut", "power cuts"
	case "host-lost":
		return "lost host", "lost hosts"
	case "standby-power":
		return "power cut of standbys", "power cuts of standbys"
	case "all-power":
		return "power cut of all hosts", "power cuts of all hosts"
	case "restart":
		return "restart", "restarts"
	case "pod-delete":
		return "pod deletion", "pod deletions"
	case "operator-power":
		return "power cut of primary and operator", "power cuts of primary and operator"
	case "two-hosts":
		return "loss of two hosts", "losses of two hosts"
	case "site-lost":
		return "lost site", "lost sites"
	case BucketOutage:
		return "bucket outage", "bucket outages"
	case "partition":
		return "partition", "partitions"
	case "standby-partition":
		return "partition of a standby", "partitions of a standby"
	case "freeze":
		return "freeze", "freezes"
	case "postgres-kill":
		return "Postgres crash", "Postgres crashes"
	case FaultNodeKill:
		return "process kill", "process kills"
	case "standby-postgres":
		return "standby Postgres outage", "standby Postgres outages"
	case "double-failure":
		return "double failure", "double failures"
	case "resync-failure":
		return "power cut during a resync", "power cuts during a resync"
	case "disk-full":
		return "full disk", "full disks"
	case "disk-hang":
		return "hung disk", "hung disks"
	case "switchover":
		return "switchover", "switchovers"
	case "cancel-storm":
		return "burst of cancelled commits", "bursts of cancelled commits"
	case "nemesis":
		return "series of random faults", "series of random faults"
	case "":
		if experiment == "power-off" {
			return "power cut", "power cuts"
		}
		return experiment + " test", experiment + " tests"
	}
	return fault + " fault", fault + " faults"
}

// Count writes a whole number with thousands separated: 41,233.
func Count(v float64) string {
	s := strconv.FormatFloat(math.Round(math.Abs(v)), 'f', 0, 64)
	for i := len(s) - 3; i > 0; i -= 3 {
		s = s[:i] + "," + s[i:]
	}
	if v <= -0.5 {
		s = "−" + s
	}
	return s
}

// Figure writes a measured value with three significant digits: 0.34, 2.23,
// 36.9, 1,311.
func Figure(v float64) string {
	a := math.Abs(v)
	switch {
	case a == 0:
		return "0"
	case a >= 99.95:
		return Count(v)
	case a >= 9.995:
		return strconv.FormatFloat(v, 'f', 1, 64)
	case a >= 0.095:
		return strconv.FormatFloat(v, 'f', 2, 64)
	default:
		return strconv.FormatFloat(v, 'g', 2, 64)
	}
}

// Duration writes milliseconds in the unit that reads best: 12 ms, 1.9 s, 2 min 5 s.
func Duration(ms float64) string {
	switch a := math.Abs(ms); {
	case a < 9.995:
		return Figure(ms) + " ms"
	case a < 999.5:
		return Count(ms) + " ms"
	case a < 59_950:
		return trimZero(strconv.FormatFloat(ms/1000, 'f', 1, 64)) + " s"
	default:
		s := math.Round(ms / 1000)
		text := Count(math.Trunc(s/60)) + " min"
		if rest := math.Mod(s, 60); rest != 0 {
			text += " " + strconv.Itoa(int(rest)) + " s"
		}
		return text
	}
}

func trimZero(s string) string { return strings.TrimSuffix(s, ".0") }

// PercentUp formats a rate between 0 and 1 as a percentage. It rounds up, so an upper bound stays one.
func PercentUp(rate float64) string { return percent(rate, math.Ceil, -1e-9) }

// percentDown rounds down, as a lower bound must be.
func percentDown(rate float64) string { return percent(rate, math.Floor, 1e-9) }

func percent(rate float64, round func(float64) float64, slack float64) string {
	p, digits := rate*100, 0
	switch {
	case p < 1:
		digits = 2
	case p < 10:
		digits = 1
	}
	scale := math.Pow10(digits)
	return strconv.FormatFloat(round(p*scale+slack)/scale, 'f', -1, 64) + " %"
}

// NumCells returns "1 cell", "2 cells" and so on.
func NumCells(n int) string { return plural(n, "cell", "cells") }

func plural(n int, one, many string) string {
	if n == 1 {
		return "1 " + one
	}
	return Count(float64(n)) + " " + many
}

func (p *Promise) words() string {
	switch p.Lose {
	case LoseNothing:
		return "nothing"
	case LoseMillis:
		return "at most " + Duration(p.Ms)
	default:
		return "any amount"
	}
}

// Words formats the allowed loss for a table: "nothing", "≤ 250 ms" or "no limit". It is "" for a nil promise.
func (p *Promise) Words() string {
	switch {
	case p == nil:
		return ""
	case p.Lose == LoseNothing:
		return "nothing"
	case p.Lose == LoseMillis:
		return "≤ " + Duration(p.Ms)
	default:
		return "no limit"
	}
}
