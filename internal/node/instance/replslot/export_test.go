package replslot

var CreateMemberSlot = createMemberSlot
