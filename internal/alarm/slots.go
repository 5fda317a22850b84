package alarm

// Slots has the alarms about replication slots and imports.
var Slots Group

var (
	ImportFailing = Slots.define("import-failing", Warning, Definition{
		Cause:   "An [import](import.md#status-and-failures) has an error, or has given up.",
		Meaning: "The source is unchanged, but the copy is not up to date.",
		Action:  "Run `holdfast import status`.",
		Global:  true, AboutData: true})
	ImportHoldsWAL = Slots.define("import-holds-wal", Warning, Definition{
		Cause:   "The source of an import retains over 1 GB of WAL for it.",
		Meaning: "The source's disk may fill up.",
		Action:  "Watch the source's disk, or abort the import.",
		Global:  true, CausedBy: []Kind{"import-failing"}})
	SlotLost = Slots.define("slot-lost", Warning, Definition{
		Cause:   "A logical slot lost WAL.",
		Meaning: resync,
		Action:  "Resynchronize the consumer.",
		Core:    true})
	SlotMissing = Slots.define("slot-missing", Warning, Definition{
		Cause:   "In the last hour, a [logical slot](logical-replication.md) was lost in a change of the primary or a rollback.",
		Meaning: resync,
		Action:  "Recreate the slot, and resynchronize its consumer.",
		More:    "A new slot ends the alarm.",
		Global:  true})
	SlotStale = Slots.define("slot-stale", Warning, Definition{
		Cause:   "A former primary still has a logical slot, which retains WAL and holds back catalog vacuum.",
		Meaning: "The slot retains WAL on this member.",
		Action:  "Drop it on that member."})
	SlotUnsynced = Slots.define("slot-unsynced", Warning, Definition{
		Cause:    "For 2 minutes, this standby has had no usable copy of a failover slot.",
		Meaning:  "A failover to this standby would lose the slot.",
		Action:   "Check that the slot's consumer runs, and read postgres.log.",
		CausedBy: []Kind{"standby-down"}})
	SlotHoldsWAL = Slots.define("slot-holds-wal", Warning, Definition{
		Cause:   "A slot retains over 1 GB.",
		Meaning: "The retained WAL fills the disk.",
		Action:  "Check the slot's consumer, or drop the slot.",
		Core:    true, CausedBy: []Kind{"archive-failing"}})
)
