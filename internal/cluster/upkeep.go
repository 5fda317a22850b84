package cluster

import (
	"slices"
	"strconv"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
)

// slotWarning is when a slot that holds WAL back is told of; long before the
// cap that EnsureSlot sets.
const slotWarning = 1 << 30

// cancelsTold is for how long people are told of a cancelled wait.
const cancelsTold = time.Hour

// upkeep repairs what is ours and tells of what only people can repair.
func (m *machine) upkeep() {
	unread := m.now - m.contact - m.cfg.Timing.SelfFence // at rest it is read now and then only
	m.alarm(alarm.NoQuorum, m.known && unread > 8*m.cfg.Timing.Suspect && !m.raftMayCatchUp(unread), "no Raft quorum: this agent cannot reach a majority of the members")
	if m.cfg.Witness || !m.pgKnown || !m.pg.Exists {
		return
	}
	m.alarm(alarm.ReloadRejected, m.pg.ReloadRejected, "Postgres rejected a configuration reload: check pg_file_settings and pg_hba_file_rules")
	m.alarmf(alarm.ShutdownBlocked, m.pg.ShutdownBlocked != "" && !m.stoppingForLimits(), "shutdown is blocked by ", m.pg.ShutdownBlocked)
	remade := m.op.kind == opRewind || m.op.kind == opReclone
	m.alarm(alarm.ReplayBroken, !m.pg.Primary && !remade && m.pg.Replayable < m.pg.End, "WAL replay is stuck: this standby cannot be promoted")
	if m.pg.WaitsCancelled != m.cancels {
		m.cancels, m.cancelsAt = m.pg.WaitsCancelled, m.now
	}
	m.alarm(alarm.WaitCancelled, m.cancels > 0 && m.now-m.cancelsAt < cancelsTold, "sessions cancelled their wait for synchronous replication: their commits are visible but may not be replicated")
	if m.pg.Running && len(m.pg.Senders) > 0 {
		m.names()
	}
	if m.pg.Running && m.refuses != RefusesStarting && (m.lead.phase >= leadConfirm || m.follow.epoch != 0) {
		m.keepSlots()
	}
	lost, heavy := "", ""
	for _, s := range m.pg.Slots {
		if s.Lost && s.Logical {
			lost = s.Name
		}
		if s.Kept > slotWarning && (m.pg.Primary || s.Member.Incarnation == 0) { // a standby's for members cost it little that it would not keep
			heavy = s.Name + " retains " + strconv.FormatInt(s.Kept>>20, 10) + " MB"
		}
	}
	m.alarmf(alarm.SlotLost, lost != "", "a logical slot lost WAL; resynchronize its consumer: ", lost)
	m.alarmf(alarm.SlotHoldsWAL, heavy != "", "slot ", heavy)
}

// names ends both streams where two use one member's name: neither can be told
// for the member's own.
func (m *machine) names() {
	twice := false
	for _, l := range m.sync.links {
		if l.twice {
			twice = true
			if !m.alarms.has(alarm.DuplicateName) {
				m.emit(EndSenders{Member: l.member})
			}
		}
	}
	m.alarm(alarm.DuplicateName, twice, "two replication connections use the same member name")
}

// keepSlots has a slot for every other member, on members too: whoever is
// promoted still has the WAL that the others need, a former primary to be rewound.
func (m *machine) keepSlots() {
	if m.now-m.slotsAt > m.cfg.Timing.Retry {
		m.slots, m.slotsAt = nil, m.now // whatever is not there by now is asked for again
	}
	for _, s := range append(append(m.spareStandbys(), m.cluster.S...), m.cluster.Primary) {
		if s.Node == m.cfg.Self || s.Incarnation == 0 {
			continue
		}
		i := slices.IndexFunc(m.pg.Slots, func(x Slot) bool { return x.Member == s && !x.Lost })
		if i >= 0 && !m.hasOutdatedSlot(s) {
			if j := slices.Index(m.slots, s); j >= 0 {
				m.slots = slices.Delete(slices.Clone(m.slots), j, j+1)
			}
			continue
		}
		if !slices.Contains(m.slots, s) {
			m.slots = append(slices.Clip(m.slots), s) // asked for; seen again before it is asked for once more
			m.emit(EnsureSlot{Member: s})
		}
	}
}

// hasOutdatedSlot reports whether a slot of another data directory of s's node can be dropped now.
// A running clone has such a slot too, so the node must confirm that it runs on s's directory.
func (m *machine) hasOutdatedSlot(s Member) bool {
	if hb, alive := m.latest(s.Node); !alive || hb.Member != s || hb.Fetching {
		return false
	}
	return slices.ContainsFunc(m.pg.Slots, func(x Slot) bool {
		inUse := slices.ContainsFunc(m.pg.Senders, func(w Sender) bool { return w.Member == x.Member })
		return x.Member.Node == s.Node && x.Member != s && !inUse
	})
}

// SlotName is what a member's physical slot is called.
func SlotName(m Member) string {
	return string(m.Node) + "_" + strconv.FormatUint(uint64(m.Incarnation), 10)
}
