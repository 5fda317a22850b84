// Package shipping carries a primary's commits to one standby, and carries out the decisions of failover.Quorum.
//
// The standby connects and sends a hello, and the primary answers with a welcome. Both are lines of JSON.
// The primary then sends commitlog's records and pings, and the standby sends answers.
package shipping

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/commitlog"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
)

const (
	wireVersion   = replica.LinkVersion
	greetingLimit = 10 * time.Second
)

// Rank says how much a standby is worth as the one that commits wait for.
type Rank uint8

// The ranks.
const (
	CannotReceive Rank = iota // it has no file yet, or cannot write to its disk
	CannotLead                // for now
	NeedsPromotion
	TakesOver
)

type hello struct {
	Version int    `json:"version"`
	Probe   bool   `json:"probe,omitempty"` // it only asks whether a primary runs here
	Node    string `json:"node,omitempty"`
	Rank    Rank   `json:"rank,omitempty"`
	Log     string `json:"log,omitempty"`    // the ID of the standby's commit log
	Secret  string `json:"secret,omitempty"` // of that log's session, if it can continue it after the record Last
	Last    uint64 `json:"last,omitempty"`

	Dispute *commitlog.Disagreement `json:"dispute,omitempty"` // why it cannot trust that log
}

// welcome without any of its optional fields asks the standby to try again.
type welcome struct {
	Version int    `json:"version"`
	Log     string `json:"log,omitempty"`     // to continue, or to begin in place of the standby's own
	Secret  string `json:"secret,omitempty"`  // proves later who has that log
	Spare   string `json:"spare,omitempty"`   // why the primary does not need this standby's link
	Twin    bool   `json:"twin,omitempty"`    // another process with this node's ID has the session
	Refused string `json:"refused,omitempty"` // why it does not accept it
}

// answer is what a standby sends after a flush and after a ping.
type answer struct {
	Flushed uint64 // every change that ends at or before this record is durable
	Ping    int64  // the time in the last ping
	Rank    Rank
}

func sendLine[T hello | welcome](to io.Writer, greeting T) error {
	return json.NewEncoder(to).Encode(greeting)
}

// errOtherVersion means that the other host runs, and has another release.
var errOtherVersion = errors.New("the hosts run releases of holdfast that cannot stream to each other: upgrade the older one")

// readLine also decodes the greeting of another version, as far as it can.
func readLine[T hello | welcome](from *bufio.Reader) (greeting T, err error) {
	line, err := from.ReadSlice('\n')
	if err != nil {
		return greeting, err
	}
	err = json.Unmarshal(line, &greeting)
	var header struct{ Version int }
	if json.Unmarshal(line, &header) == nil && header.Version != wireVersion {
		return greeting, fmt.Errorf("%w (the other has version %d of the link)", errOtherVersion, header.Version)
	}
	return greeting, err
}
