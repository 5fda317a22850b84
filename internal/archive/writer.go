package archive

import (
	"context"
	"crypto/rand"
	"errors"
	"time"

	"github.com/holdfast-db/holdfast/internal/archive/archiveapi"
	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// This file keeps an archive to one writer. A copy of a host has the cluster's identity, so only
// its WAL, or the answer of the running writer, can tell the two apart.

// Standing is what a cluster knows about its right to write to the archive. The zero value means
// that a running agent has seen the cluster write there.
type Standing struct {
	Cold    bool                   // no running agent has seen that, so the disks may be older images
	Forced  xlog.Timeline          // the newest timeline that an operator began with consent to lose commits
	Refused *archiveapi.Divergence // an earlier refusal
	GivenUp archiveapi.Tip         // the end of the history that the last rollback has replaced
}

// Judge returns c without the loss that a rollback was confirmed for.
func (s Standing) Judge(c Comparison) Comparison {
	if c.Relation == Forked && c.Tip.Timeline == s.GivenUp.Timeline && c.Tip.End <= s.GivenUp.End {
		c.Relation = Contained
	}
	return c
}

// Admission is what a primary does before its first write.
type Admission int

const (
	Admit  Admission = iota
	Ask              // write only if no other writer answers
	Refuse           // write nothing
)

// Admit decides whether a primary may continue the archive.
func (s Standing) Admit(c Comparison) Admission {
	refusedEarlier := s.Refused != nil
	mayBeImage := s.Cold || refusedEarlier
	lossAccepted := s.Forced > c.Shared
	switch {
	case c.Relation == Empty:
		return Admit
	case c.Relation == Conflict:
		return Refuse
	case refusedEarlier && (s.Refused.Rival || c.Relation == Unknown): // nothing disproves the refusal
		return Refuse
	case c.Relation == Forked && mayBeImage && !lossAccepted:
		return Refuse
	case c.Relation == Forked, mayBeImage:
		return Ask
	}
	return Admit
}

const writerKey = "holdfast/writer.json"

// WriterCheck is how often a writer reads the Question.
const WriterCheck = 5 * time.Second

// Question asks whether the archive has a running writer. There is one, and the last PUT wins.
type Question struct {
	ID       string `json:"id"`
	Answered bool   `json:"answered,omitempty"` // a writer has seen it, or has asked it and begun
	Refused  bool   `json:"refused,omitempty"`  // it is from a primary that has another history
}

// ReadQuestion returns the zero value if there is none.
func (a *Archive) ReadQuestion(ctx context.Context) (Question, error) {
	q, err := getJSON[Question](ctx, a, writerKey)
	if IsDamage(err) {
		return Question{}, nil
	}
	return q, err
}

// Answer shows that the caller writes to the archive.
func (a *Archive) Answer(ctx context.Context, q Question) (Question, error) {
	q.Answered = true
	if q.ID == "" {
		q.ID = rand.Text()
	}
	return q, putJSON(ctx, a, writerKey, q)
}

// NoteRefusal records that a primary of this cluster runs with another history. Until a writer
// answers, a restore warns that this archive may not be the current one.
func (a *Archive) NoteRefusal(ctx context.Context) error {
	return putJSON(ctx, a, writerKey, Question{ID: rand.Text(), Refused: true})
}

// answerMargin is the time that a writer has for its answer, once it is due to look.
const answerMargin = 2500 * time.Millisecond

// Life is evidence that an archive has a writer.
type Life int

const (
	Silent Life = iota
	Grown       // an older release does not answer, and an upload may outlive its writer
	Answered
)

// AskWriter waits for a sign of a writer that looks at this interval. Of several that ask at
// once, the last goes first.
func (a *Archive) AskWriter(ctx context.Context, id Identity, tip archiveapi.Tip, interval time.Duration) (Life, error) {
	stale, err := a.ReadQuestion(ctx)
	for own, now := (Question{ID: rand.Text()}), stale; err == nil && now != own; {
		if err = putJSON(ctx, a, writerKey, own); errors.Is(err, bucket.ErrDenied) { // growth is all that can be seen
			own, err = stale, nil
		}
		now = own
		for until := time.Now().Add(interval + answerMargin); err == nil && time.Now().Before(until); {
			wait.Sleep(ctx, 500*time.Millisecond)
			before := now
			if now, err = a.ReadQuestion(ctx); now.Answered && now.ID != stale.ID {
				return Answered, nil
			} else if now != before {
				until = time.Now().Add(interval + 2*answerMargin)
			}
			err = errors.Join(err, ctx.Err())
		}
	}
	if err != nil {
		return Silent, err
	}
	x, err := a.ListWAL(ctx, id, xlog.History{{Timeline: tip.Timeline}}.Segment(tip.End-1, id.segmentSize()))
	if err != nil {
		return Silent, err
	}
	if now := x.Tip(); now.Timeline > tip.Timeline || now.Timeline == tip.Timeline && now.End > tip.End {
		return Grown, nil
	}
	return Silent, nil
}
