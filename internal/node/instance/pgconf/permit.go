package pgconf

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/node/instance/pgname"
	"github.com/holdfast-db/holdfast/internal/sys/fileops"
)

// Permit holds the settings on tmpfs that override the durable configuration. A missing file
// grants nothing.
type Permit struct {
	HasSSN          bool
	SSN             string // synchronous_standby_names
	PrimaryConninfo string // empty without an upstream
	PrimarySlot     string
	RestoreCommand  string
	KeepWAL         bool // keep WAL through the shutdown checkpoint, for a rewind
	SparseWAL       bool // see endSparseWAL
	SlotSync        SlotSync
	CommitDelay     time.Duration // see throttle
	Space           SpaceSettings
}

// SpaceSettings are the permit's settings for a disk that is nearly full. See package reserve.
type SpaceSettings struct {
	TrimWAL      bool // checkpoints delete old WAL, and keep none beyond the slots
	RefuseWrites bool // the triggers refuse; autovacuum pauses, because it writes WAL
}

const (
	SSNSetting   = "synchronous_standby_names"
	KeepSetting  = "wal_keep_size"
	ZeroSetting  = "wal_init_zero"
	delaySetting = "commit_delay"
	KeepAll      = "1000000" // MB

	RefuseSetting  = "holdfast.refuse_writes"
	recycleSetting = "wal_recycle"
)

func (p Permit) text() string {
	var b strings.Builder
	b.WriteString("# Written by holdfast after a read of the register.\n")
	if p.HasSSN {
		fmt.Fprintf(&b, "%s = %s\n", SSNSetting, QuoteValue(p.SSN))
	}
	for _, kv := range [][2]string{{"primary_conninfo", p.PrimaryConninfo}, {"primary_slot_name", p.PrimarySlot}, {"restore_command", p.RestoreCommand},
		{"synchronized_standby_slots", p.SlotSync.WaitFor}} {
		if kv[1] != "" {
			fmt.Fprintf(&b, "%s = %s\n", kv[0], QuoteValue(kv[1]))
		}
	}
	if p.SlotSync.Enabled {
		b.WriteString("sync_replication_slots = 'on'\n")
	}
	if p.SparseWAL {
		fmt.Fprintf(&b, "%s = 'off'\n", ZeroSetting)
	}
	if p.CommitDelay > 0 {
		fmt.Fprintf(&b, "%s = '%d'\ncommit_siblings = '0'\n", delaySetting, p.CommitDelay.Microseconds())
	}
	if p.Space.TrimWAL {
		fmt.Fprintf(&b, "%s = 'off'\n%s = '0'\n", recycleSetting, KeepSetting)
	}
	if p.Space.RefuseWrites {
		fmt.Fprintf(&b, "%s = 'on'\nautovacuum = 'off'\nwal_compression = 'on'\n", RefuseSetting)
	}
	if p.KeepWAL {
		fmt.Fprintf(&b, "%s = %s\n", KeepSetting, QuoteValue(KeepAll))
	}
	return b.String()
}

// parsePermit is the inverse of permit.text. It ignores unknown lines.
func parsePermit(text string) Permit {
	var p Permit
	for line := range strings.Lines(text) {
		name, value, ok := strings.Cut(strings.TrimSpace(line), " = ")
		value, ok2 := unquoteValue(value)
		if !ok || !ok2 {
			continue
		}
		switch name {
		case SSNSetting:
			p.HasSSN, p.SSN = true, value
		case "primary_conninfo":
			p.PrimaryConninfo = value
		case "primary_slot_name":
			p.PrimarySlot = value
		case "restore_command":
			p.RestoreCommand = value
		case "synchronized_standby_slots":
			p.SlotSync.WaitFor = value
		case "sync_replication_slots":
			p.SlotSync.Enabled = true
		case ZeroSetting:
			p.SparseWAL = true
		case delaySetting:
			micros, _ := strconv.Atoi(value)
			p.CommitDelay = time.Duration(micros) * time.Microsecond
		case KeepSetting:
			p.KeepWAL = value != "0"
		case recycleSetting:
			p.Space.TrimWAL = true
		case RefuseSetting:
			p.Space.RefuseWrites = true
		}
	}
	return p
}

// EditPermit changes the permit. The change takes effect at the next reload or start.
func (cf *Config) EditPermit(change func(*Permit)) error {
	cf.mu.Lock()
	defer cf.mu.Unlock()
	next := cf.permit
	change(&next)
	path, text := filepath.Join(cf.RunDir, permitName), []byte(next.text())
	err := cf.WriteVolatile(path, text)
	if errors.Is(err, fs.ErrNotExist) { // the runtime directory was removed
		if err = cf.MakeDir(cf.RunDir, 0o755); err == nil {
			err = cf.WriteVolatile(path, text)
		}
	}
	if err != nil {
		return err
	}
	cf.permit = next
	return nil
}

// WantedSSN returns the synchronous_standby_names that should be in effect.
func (cf *Config) WantedSSN() string {
	cf.mu.Lock()
	defer cf.mu.Unlock()
	return cf.wantedSSNLocked()
}

// wantedSSNLocked is WantedSSN for a caller that holds mu.
func (cf *Config) wantedSSNLocked() string {
	if cf.permit.HasSSN {
		return cf.permit.SSN
	}
	return pgname.SSN(cf.Cluster, cf.durSSN)
}

// CommitDelay returns the permit's commit_delay.
func (cf *Config) CommitDelay() time.Duration {
	cf.mu.Lock()
	defer cf.mu.Unlock()
	return cf.permit.CommitDelay
}

// Space returns the permit's settings for a disk that is nearly full.
func (cf *Config) Space() SpaceSettings {
	cf.mu.Lock()
	defer cf.mu.Unlock()
	return cf.permit.Space
}

// KeepsWAL reports whether the permit keeps all WAL through a shutdown.
func (cf *Config) KeepsWAL() bool {
	cf.mu.Lock()
	defer cf.mu.Unlock()
	return cf.permit.KeepWAL
}

// ClearUpstream removes the upstream and restore_command from the permit, even on a full
// tmpfs.
func (cf *Config) ClearUpstream() error {
	none := func(p *Permit) { p.PrimaryConninfo, p.PrimarySlot, p.RestoreCommand = "", "", "" }
	err := cf.EditPermit(none)
	if err == nil {
		return nil
	}
	// tmpfs may be full. Removing the permit revokes everything and frees space.
	if rmErr := fileops.Remove(filepath.Join(cf.RunDir, permitName)); rmErr != nil {
		return errors.Join(err, rmErr)
	}
	if cf.EditPermit(none) != nil {
		cf.Log.Error("cannot write permit.conf, removed it to disable replication and commits", "error", err)
		cf.mu.Lock()
		defer cf.mu.Unlock()
		none(&cf.permit) // the next successful write restores the rest
	}
	return nil
}

// WithWantedSSN calls fn with WantedSSN, which cannot change until fn returns. fn may use only tmpfs.
func (cf *Config) WithWantedSSN(fn func(ssn string) error) error {
	cf.mu.Lock()
	defer cf.mu.Unlock()
	return fn(cf.wantedSSNLocked())
}

// LoadPermit reads the permit that the previous agent process left.
func (cf *Config) LoadPermit() error {
	cf.mu.Lock()
	defer cf.mu.Unlock()
	text, err := os.ReadFile(filepath.Join(cf.RunDir, permitName))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	cf.permit = parsePermit(string(text))
	return nil
}

// PrimaryConninfo returns the permit's upstream, or "".
func (cf *Config) PrimaryConninfo() string {
	cf.mu.Lock()
	defer cf.mu.Unlock()
	return cf.permit.PrimaryConninfo
}

// SlotSync holds the permit's settings for slot synchronization.
type SlotSync struct {
	Enabled bool   // sync_replication_slots
	WaitFor string // synchronized_standby_slots
}

// SlotSync returns the permit's settings for slot synchronization.
func (cf *Config) SlotSync() SlotSync {
	cf.mu.Lock()
	defer cf.mu.Unlock()
	return cf.permit.SlotSync
}

// SlotSyncMajor is the first version that synchronizes logical slots to standbys.
const SlotSyncMajor = 17
