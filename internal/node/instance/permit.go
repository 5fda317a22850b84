package instance

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"
)

// permit holds the settings on tmpfs that override the durable configuration. A missing file
// grants nothing.
type permit struct {
	HasSSN          bool
	SSN             string // synchronous_standby_names
	PrimaryConninfo string // empty without an upstream
	PrimarySlot     string
	RestoreCommand  string
	KeepWAL         bool // keep WAL through the shutdown checkpoint, for a rewind
	SparseWAL       bool // see endSparseWAL
	SlotSync        slotSync
	CommitDelay     time.Duration // see throttle
}

const (
	ssnSetting   = "synchronous_standby_names"
	keepSetting  = "wal_keep_size"
	zeroSetting  = "wal_init_zero"
	delaySetting = "commit_delay"
	keepAll      = "1000000" // MB
)

func (p permit) text() string {
	var b strings.Builder
	b.WriteString("# Written by holdfast after a read of the register.\n")
	if p.HasSSN {
		fmt.Fprintf(&b, "%s = %s\n", ssnSetting, quoteValue(p.SSN))
	}
	for _, kv := range [][2]string{{"primary_conninfo", p.PrimaryConninfo}, {"primary_slot_name", p.PrimarySlot}, {"restore_command", p.RestoreCommand},
		{"synchronized_standby_slots", p.SlotSync.WaitFor}} {
		if kv[1] != "" {
			fmt.Fprintf(&b, "%s = %s\n", kv[0], quoteValue(kv[1]))
		}
	}
	if p.SlotSync.Enabled {
		b.WriteString("sync_replication_slots = 'on'\n")
	}
	if p.SparseWAL {
		fmt.Fprintf(&b, "%s = 'off'\n", zeroSetting)
	}
	if p.CommitDelay > 0 {
		fmt.Fprintf(&b, "%s = '%d'\ncommit_siblings = '0'\n", delaySetting, p.CommitDelay.Microseconds())
	}
	if p.KeepWAL {
		fmt.Fprintf(&b, "%s = %s\n", keepSetting, quoteValue(keepAll))
	}
	return b.String()
}

// parsePermit is the inverse of permit.text. It ignores unknown lines.
func parsePermit(text string) permit {
	var p permit
	for line := range strings.Lines(text) {
		name, value, ok := strings.Cut(strings.TrimSpace(line), " = ")
		value, ok2 := unquoteValue(value)
		if !ok || !ok2 {
			continue
		}
		switch name {
		case ssnSetting:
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
		case zeroSetting:
			p.SparseWAL = true
		case delaySetting:
			micros, _ := strconv.Atoi(value)
			p.CommitDelay = time.Duration(micros) * time.Microsecond
		case keepSetting:
			p.KeepWAL = true
		}
	}
	return p
}

// editPermit changes the permit. The change takes effect at the next reload or start.
func (cf *pgConfig) editPermit(change func(*permit)) error {
	cf.mu.Lock()
	defer cf.mu.Unlock()
	next := cf.permit
	change(&next)
	path, text := filepath.Join(cf.cfg.RunDir, permitName), []byte(next.text())
	err := cf.writeVolatile(path, text)
	if errors.Is(err, fs.ErrNotExist) { // the runtime directory was removed
		if err = cf.makeDir(cf.cfg.RunDir, 0o755); err == nil {
			err = cf.writeVolatile(path, text)
		}
	}
	if err != nil {
		return err
	}
	cf.permit = next
	return nil
}

// wantedSSN returns the synchronous_standby_names that should be in effect.
func (cf *pgConfig) wantedSSN() string {
	cf.mu.Lock()
	defer cf.mu.Unlock()
	return cf.wantedSSNLocked()
}

// wantedSSNLocked is wantedSSN for a caller that holds mu.
func (cf *pgConfig) wantedSSNLocked() string {
	if cf.permit.HasSSN {
		return cf.permit.SSN
	}
	return ssnText(cf.cfg.Cluster, cf.durSSN)
}

func (cf *pgConfig) commitDelay() time.Duration {
	cf.mu.Lock()
	defer cf.mu.Unlock()
	return cf.permit.CommitDelay
}

func (cf *pgConfig) keepsWAL() bool {
	cf.mu.Lock()
	defer cf.mu.Unlock()
	return cf.permit.KeepWAL
}

// clearUpstream removes the upstream and restore_command from the permit, even on a full
// tmpfs.
func (cf *pgConfig) clearUpstream() error {
	none := func(p *permit) { p.PrimaryConninfo, p.PrimarySlot, p.RestoreCommand = "", "", "" }
	err := cf.editPermit(none)
	if err == nil {
		return nil
	}
	// tmpfs may be full. Removing the permit revokes everything and frees space.
	if rmErr := remove(filepath.Join(cf.cfg.RunDir, permitName)); rmErr != nil {
		return errors.Join(err, rmErr)
	}
	if cf.editPermit(none) != nil {
		cf.log.Error("cannot write permit.conf, removed it to disable replication and commits", "error", err)
		cf.mu.Lock()
		defer cf.mu.Unlock()
		none(&cf.permit) // the next successful write restores the rest
	}
	return nil
}

// withWantedSSN calls fn with wantedSSN, which cannot change until fn returns. fn may use only tmpfs.
func (cf *pgConfig) withWantedSSN(fn func(ssn string) error) error {
	cf.mu.Lock()
	defer cf.mu.Unlock()
	return fn(cf.wantedSSNLocked())
}

// loadPermit reads the permit that the previous agent process left.
func (cf *pgConfig) loadPermit() error {
	cf.mu.Lock()
	defer cf.mu.Unlock()
	text, err := os.ReadFile(filepath.Join(cf.cfg.RunDir, permitName))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	cf.permit = parsePermit(string(text))
	return nil
}

func (cf *pgConfig) primaryConninfo() string {
	cf.mu.Lock()
	defer cf.mu.Unlock()
	return cf.permit.PrimaryConninfo
}

// slotSync holds the permit's settings for slot synchronization.
type slotSync struct {
	Enabled bool   // sync_replication_slots
	WaitFor string // synchronized_standby_slots
}

func (cf *pgConfig) slotSync() slotSync {
	cf.mu.Lock()
	defer cf.mu.Unlock()
	return cf.permit.SlotSync
}

// slotSyncMajor is the first version that synchronizes logical slots to standbys.
const slotSyncMajor = 17
