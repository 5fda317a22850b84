package drbd

import (
	"errors"

	status "github.com/holdfast-db/holdfast/internal/infra/drbd"
)

// state is one replica's view of itself and of the other replica.
type state struct {
	disk, connection, replication, peerDisk string
	tieBreakerAway                          bool
}

func parseState(report []byte) (state, error) {
	resources, err := status.ParseStatus(report)
	if err != nil {
		return state{}, err
	}
	if len(resources) != 1 || len(resources[0].Devices) != 1 {
		return state{}, errors.New("drbdsetup status does not show one resource with one volume")
	}
	// DRBD 8.4 prints no peer when it is StandAlone.
	s := state{disk: resources[0].Devices[0].Disk, connection: status.StandAlone}
	for _, peer := range resources[0].Peers {
		if peer.Name == peerNames[tieBreaker] {
			s.tieBreakerAway = peer.Connection != status.Connected
			continue
		}
		s.connection = peer.Connection
		for _, d := range peer.Devices {
			s.replication, s.peerDisk = d.Replication, d.Disk
		}
	}
	return s, nil
}

func (s state) upToDate() bool { return s.disk == status.UpToDate }

// alone reports whether DRBD has finished dropping the connection.
func (s state) alone() bool { return s.connection == "Connecting" || s.connection == status.StandAlone }

func (s state) established() bool {
	return s.connection == status.Connected && s.replication == status.Established && !s.tieBreakerAway
}

func (s state) synced() bool { return s.established() && s.upToDate() && s.peerDisk == status.UpToDate }

func (s state) pastHandshake() bool { return s.syncTarget() || s.synced() }

func (s state) syncTarget() bool { return s.replication == "SyncTarget" }
