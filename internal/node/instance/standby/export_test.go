package standby

import "context"

// These give the tests on real servers access to single steps.
const ReceiverExitTimeout = receiverExitTimeout

func (fo *Follower) IsStartingToward(ctx context.Context, conninfo string) bool {
	return fo.isStartingToward(ctx, conninfo)
}

func (fo *Follower) UnblockReplay(ctx context.Context, serverPID int) {
	fo.unblockReplay(ctx, serverPID)
}
